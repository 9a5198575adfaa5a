; Proves the axioms about quorums from the formulas of R-1.1, for all n >= 3f+1, in the theory of finite sets with cardinality.
; Each lemma has the name of its axiom, and asks for a counterexample. So each answer must be "unsat".

(set-logic ALL)
(declare-sort Replica 0)
(define-sort Replicas () (Set Replica))

(declare-const all Replicas)
(declare-const faulty Replicas)
(declare-const f Int)
(define-fun n () Int (set.card all))
(assert (>= n (+ (* 3 f) 1)))
(assert (<= (set.card faulty) f))

(define-fun q () Int (div (+ n f 2) 2))
(define-fun F () Int (+ (div (+ n (* 3 f)) 2) 1))
(define-fun P () Int (- n f))
(define-fun may_be_decided ((votes Replicas)) Bool (>= (+ (set.card votes) (- n P) f) F))

(define-fun at_least ((size Int) (s Replicas)) Bool (and (set.subset s all) (>= (set.card s) size)))
(define-fun correct ((s Replicas)) Replicas (set.minus s faulty))
(define-fun is_empty ((s Replicas)) Bool (= (set.card s) 0))

(declare-const a Replicas)
(declare-const b Replicas)

; The signers of P promises. Those in `a` or in `b` report a first vote for one request.
(declare-const heard Replicas)
(assert (and (set.subset heard all) (= (set.card heard) P)))

(echo "weak_quorum_has_correct")
(check-sat-assuming ((at_least (+ f 1) a) (is_empty (correct a))))

(echo "quorums_intersect")
(check-sat-assuming ((at_least q a) (at_least q b) (is_empty (correct (set.inter a b)))))

(echo "all_but_f_meets_quorum")
(check-sat-assuming ((at_least (- n f) a) (at_least q b) (is_empty (correct (set.inter a b)))))

(echo "all_but_f_meets_majority")
(check-sat-assuming ((at_least (- n f) a) (at_least (+ (* 2 f) 1) b) (is_empty (correct (set.inter a b)))))

(echo "all_but_f_has_correct_weak_quorum")
(check-sat-assuming ((at_least (- n f) a) (< (set.card (correct a)) (+ f 1))))

(echo "fast_quorum_contains_quorum")
(check-sat-assuming ((at_least F a) (not (at_least q a))))

(echo "promises_meet_quorum")
(check-sat-assuming ((at_least q a) (is_empty (correct (set.inter heard a)))))

; The replicas in `b` have given their first votes to the request.
(echo "promises_show_fast_decision")
(check-sat-assuming ((at_least F b) (set.subset (correct (set.inter heard b)) a) (not (may_be_decided a))))

; A promise reports at most one first vote.
(echo "one_request_may_be_decided")
(check-sat-assuming ((set.subset (set.union a b) heard) (is_empty (set.inter a b)) (may_be_decided a) (may_be_decided b)))

(echo "lies_force_nothing")
(check-sat-assuming ((may_be_decided a) (is_empty (correct a))))

; The replicas in `b` lose their disks.
(echo "quorum_has_reliable_replica")
(check-sat-assuming ((at_least q a) (<= (set.card b) f) (is_empty (set.minus (correct a) b))))
