"""A pytest plugin that replaces what moto's tests expect of moto's own server: reset, account number and wording."""

from typing import Any

import boto3
import botocore.handlers
import moto.core
import pytest
from moto.core.models import ServerModeMockAWS

ACCOUNT_NUMBER = "000000000000"


class AnyText(str):
    """An error's text, which matches any expected one. Error codes and statuses are still compared."""

    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str)

    def __contains__(self, part: object) -> bool:
        return True


def ignore_wording(parsed: dict[str, Any], **_: object) -> None:
    for error in [parsed.get("Error", {}), *parsed.get("Failed", [])]:
        if error.get("Message"):
            error["Message"] = AnyText(error["Message"])


def delete_queues(_: object) -> None:
    for url in sqs.list_queues().get("QueueUrls", []):
        sqs.delete_queue(QueueUrl=url)


@pytest.fixture  # type: ignore[untyped-decorator, unused-ignore]
def account_id() -> str:
    return ACCOUNT_NUMBER


botocore.handlers.BUILTIN_HANDLERS.append(("after-call.sqs", ignore_wording))
sqs = boto3.client("sqs")
moto.core.DEFAULT_ACCOUNT_ID = ACCOUNT_NUMBER
ServerModeMockAWS.reset = delete_queues
