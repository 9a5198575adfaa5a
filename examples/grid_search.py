"""Runs one GridSearchCV with joblib's default backend, and then on the workers of a BTS queue. Compares the scores and the times.

    python grid_search.py QUEUE WORKER_CLIENT...

grid_search.sh starts a cluster and workers for it, and causes faults.
"""

import sys
import time

import joblib
from sklearn.datasets import make_classification
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import GridSearchCV

import bts.joblib  # noqa: F401 (registers the backend)

queue, *workers = sys.argv[1:]
X, y = make_classification(n_samples=10_000, n_features=50, random_state=0)
grid = {"max_depth": [6, 7, 8, 9], "min_samples_leaf": [1, 3, 9]}


def search(backend, **settings):
    began = time.monotonic()
    with joblib.parallel_config(backend=backend, **settings):
        results = GridSearchCV(RandomForestClassifier(35, random_state=0), grid, cv=3, refit=False).fit(X, y).cv_results_
    seconds, scores = time.monotonic() - began, list(results["mean_test_score"])
    print(f"{backend}: {3 * len(scores)} fits of {results['mean_fit_time'].mean():.1f} s in {seconds:.1f} s, best score {max(scores):.4f}", flush=True)
    return scores, seconds


expected, loky_seconds = search("loky", n_jobs=len(workers))
scores, seconds = search("bts", queue=queue, workers=workers)
print(f"BTS took {seconds / loky_seconds:.2f} times as long, and the scores are {'equal' if scores == expected else 'DIFFERENT'}")
sys.exit(scores != expected)
