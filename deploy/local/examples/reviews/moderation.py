"""The service that the kind `review` calls. A model or any other Python package could take the place of its rules.

Berth repeats a call until it is answered. A verdict changes nothing, so this service need not look at the Idempotency-Key.
"""

import re

from fastapi import FastAPI
from pydantic import BaseModel

LINK = re.compile(r"https?://|www\.", re.IGNORECASE)

app = FastAPI()


class Submission(BaseModel):
    text: str


class Verdict(BaseModel):
    allowed: bool


@app.post("/verdicts")
def judge(submission: Submission) -> Verdict:
    """Blocks links and shouting."""
    return Verdict(allowed=not LINK.search(submission.text) and not submission.text.isupper())
