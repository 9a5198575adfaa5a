"""Checks a file against a receipt with the libraries of in-toto, and without BTS. `.ci/receipts` runs this.

Usage: in_toto.py RECEIPT KEY.pem FILE
"""

import hashlib
import json
import sys
from pathlib import Path

from cryptography.hazmat.primitives.serialization import load_pem_public_key
from google.protobuf import json_format
from in_toto_attestation.v1 import statement_pb2
from in_toto_attestation.v1.statement import Statement
from securesystemslib.dsse import Envelope
from securesystemslib.signer import SSlibKey

receipt, pem, file = (Path(it).read_bytes() for it in sys.argv[1:])
key = load_pem_public_key(pem)
envelope = Envelope.from_dict(json.loads(receipt))
envelope.verify([SSlibKey.from_crypto(key, keyid=key.public_bytes_raw().hex())], threshold=1)
statement = Statement.copy_from_pb(json_format.Parse(envelope.payload, statement_pb2.Statement()))
statement.validate()
if all(subject.digest["sha256"] != hashlib.sha256(file).hexdigest() for subject in statement.pb.subject):
    sys.exit("the file is no subject")
