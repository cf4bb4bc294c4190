"""The operations on a queue, shared by `Queue` and `AsyncQueue`."""

import math
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Literal, Unpack
from urllib.parse import urlencode

from .batchers import Batcher, ThreadBatcher
from .batches import ACK, BATCH_MAX, SEND
from .messages import (
    Json,
    Message,
    NewMessage,
    Settings,
    Settlement,
    decode_message,
    encode_message,
    encode_settings,
    encode_settlement,
    json_fields,
)
from .transport import WAIT_SECONDS, QueueError, Transport, segment


async def _never() -> bool:
    return False


def receive_request(
    count: int, wait_seconds: int, lease_seconds: int | None, groups: Sequence[str], id_prefix: str = ""
) -> Json:
    """Its ID lets a retry recover the leases of a lost response."""
    return json_fields(
        max=count,
        wait_seconds=wait_seconds,
        lease_seconds=lease_seconds,
        groups=[groups] if isinstance(groups, str) else list(groups),
        receive_id=id_prefix + uuid.uuid4().hex,
    )


class Client:
    def __init__(self, transport: Transport, batcher: type[Batcher] = ThreadBatcher) -> None:
        self._request = transport.request
        self._sends = batcher(transport, SEND)
        self._acks = batcher(transport, ACK)

    async def create(self, **settings: Unpack[Settings]) -> Json:
        """Creates the queue, or accepts an existing one unless it differs in a setting that is given."""
        return await self._request("PUT", "", encode_settings(settings))

    async def update(self, **settings: Unpack[Settings]) -> Json:
        """Changes the given settings."""
        return await self._request("PATCH", "", encode_settings(settings))

    async def describe(self) -> Json:
        """The queue's settings and `stats`, as the HTTP API returns them."""
        return await self._request("GET", "")

    async def stats(self) -> Json:
        """Counts of messages, as the HTTP API returns them."""
        return await self._request("GET", "/stats")

    async def delete(self) -> None:
        """Deletes the queue and its messages."""
        await self._request("DELETE", "", may_repeat=_never)

    async def purge(self, *, clear_dedup: bool = False) -> int:
        """Deletes all messages and returns their number."""
        purged = await self._request("POST", "/purge", {"clearDedup": clear_dedup}, may_repeat=_never)
        return int(purged["purged"])

    async def send(
        self,
        body: str | bytes,
        *,
        key: str | None = None,
        unique_key: str | None = None,
        follow_up: bool = False,
        group: str | None = None,
        priority: int | None = None,
        delay_seconds: float | None = None,
        ttl_seconds: int | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> str:
        """Stores a message and returns its ID. An unconfirmed send is retried only with a dedup `key`.

        While a message with the same `unique_key` is ready, delayed or leased, it returns that one's ID instead.
        With `follow_up`, the message is kept and waits for that one if a handler may have started it.
        """
        message = NewMessage(
            body,
            key=key,
            unique_key=unique_key,
            follow_up=follow_up,
            group=group,
            priority=priority,
            delay_seconds=delay_seconds,
            ttl_seconds=ttl_seconds,
            attributes=attributes,
        )
        sent = await self._sends.request(encode_message(message), self._may_repeat(keyed=key is not None))
        return str(sent["id"])

    async def send_batch(self, messages: Iterable[NewMessage | str | bytes]) -> list[str]:
        """Stores up to 100 messages atomically and returns their IDs."""
        if isinstance(messages, str | bytes):
            raise TypeError("send_batch takes a list of messages")
        batch = [encode_message(one if isinstance(one, NewMessage) else NewMessage(one)) for one in messages]
        if not batch:
            return []
        may_repeat = self._may_repeat(keyed=all("key" in one for one in batch))
        sent = await self._request("POST", "/messages/batch", {"messages": batch}, may_repeat=may_repeat)
        return list(sent["ids"])

    def _may_repeat(self, keyed: bool) -> Callable[[], Awaitable[bool]]:
        begun = time.monotonic()

        async def within_dedup_window() -> bool:
            try:
                window: int = (await self.describe())["dedupWindowSeconds"]
            except QueueError:
                return False
            return time.monotonic() - begun + WAIT_SECONDS < window

        return within_dedup_window if keyed else _never

    async def receive(
        self, max: int = 1, *, wait_seconds: float = 0, lease_seconds: int | None = None, groups: Sequence[str] = ()
    ) -> list[Message]:
        """Leases up to `max` messages, waiting up to `wait_seconds` for the first."""
        while True:
            wait = math.ceil(min(wait_seconds, WAIT_SECONDS))
            received = await self._request("POST", "/receive", receive_request(max, wait, lease_seconds, groups))
            wait_seconds -= wait
            if received["messages"] or wait_seconds <= 0:
                return [decode_message(got) for got in received["messages"]]

    async def settle(self, settlements: Iterable[Settlement]) -> list[bool]:
        """Settles leases, 100 per request. False means that a lease had ended."""
        operations = [encode_settlement(settlement) for settlement in settlements]
        results = []
        for start in range(0, len(operations), BATCH_MAX):
            settled = await self._request("POST", "/settle", {"operations": operations[start : start + BATCH_MAX]})
            results += [result["status"] == 204 for result in settled["results"]]
        return results

    async def _settle_one(self, settlement: Settlement) -> None:
        body = encode_settlement(settlement)
        del body["op"]
        await self._request("POST", f"/{settlement.op}", body)

    async def ack(self, message: Message | str) -> None:
        """Deletes a received message. Like the other single settles, fails with `stale_token` if its lease ended."""
        await self._acks.request({"lease": encode_settlement(Settlement(message))["lease"]})

    async def nack(
        self, message: Message | str, *, delay_seconds: float | None = None, reason: str | None = None
    ) -> None:
        """Counts a failed attempt. The message returns after `delay_seconds` or the queue's retry delay."""
        await self._settle_one(Settlement(message, "nack", delay_seconds=delay_seconds, reason=reason))

    async def snooze(self, message: Message | str, delay_seconds: float) -> None:
        """The message returns after `delay_seconds`, without counting an attempt."""
        await self._settle_one(Settlement(message, "snooze", delay_seconds=delay_seconds))

    async def release(self, message: Message | str) -> None:
        """Returns a message without counting an attempt."""
        await self._settle_one(Settlement(message, "release"))

    async def extend(self, message: Message | str, lease_seconds: int) -> None:
        """Lets the lease end `lease_seconds` from now."""
        await self._settle_one(Settlement(message, "extend", lease_seconds=lease_seconds))

    async def dead_letter(self, message: Message | str, *, reason: str | None = None) -> None:
        """Makes a message dead at once."""
        await self._settle_one(Settlement(message, "dead-letter", reason=reason))

    async def browse(
        self, state: Literal["ready", "delayed", "leased", "dead"] | None = None, *, limit: int = 100
    ) -> list[Message]:
        """Reads messages without leasing them."""
        messages: list[Message] = []
        cursor = None
        while len(messages) < limit:
            query = json_fields(state=state, cursor=cursor, limit=min(limit - len(messages), BATCH_MAX))
            page = await self._request("GET", "/messages?" + urlencode(query))
            messages += [decode_message(got) for got in page["messages"]]
            cursor = page["cursor"]
            if cursor is None:
                break
        return messages

    async def redrive(
        self,
        *,
        ids: Sequence[str] | None = None,
        to: str | None = None,
        max: int | None = None,
        rate_per_second: int | None = None,
    ) -> Json:
        """Starts to make dead messages deliverable again, all or those of `ids`, and returns the task."""
        if ids is not None and not ids:
            raise ValueError("ids is empty; omit it to redrive all dead messages")
        body = json_fields(ids=ids, to=to, max=max, rate_per_second=rate_per_second)
        return await self._request("POST", "/redrive", body, may_repeat=_never)

    async def pause(self) -> None:
        """Stops deliveries. Sends continue."""
        await self._request("POST", "/pause", {})

    async def resume(self) -> None:
        await self._request("POST", "/resume", {})

    async def set_schedule(
        self, name: str, cron: str, message: NewMessage | str | bytes, *, time_zone: str | None = None
    ) -> Json:
        """Creates or replaces a schedule that sends `message` at each tick of `cron`."""
        content = encode_message(message if isinstance(message, NewMessage) else NewMessage(message))
        body = content | json_fields(cron=cron, time_zone=time_zone)
        return await self._request("PUT", f"/schedules/{segment(name)}", body)

    async def get_schedule(self, name: str) -> Json:
        return await self._request("GET", f"/schedules/{segment(name)}")

    async def list_schedules(self) -> list[Json]:
        return list((await self._request("GET", "/schedules"))["schedules"])

    async def delete_schedule(self, name: str) -> None:
        await self._request("DELETE", f"/schedules/{segment(name)}", may_repeat=_never)
