"""The public clients. Both get their operations from `Client` and their worker from `Worker`."""

import functools
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from .._connection import Connection
from . import sigterm
from .batchers import TaskBatcher
from .client import Client
from .inbox import Inbox, OwnConnections
from .messages import Message
from .network import AsyncNetwork, BlockingNetwork, complete
from .runners import Process, TaskRunner, ThreadRunner
from .transport import Transport
from .worker import Flag, Options, Worker

P = ParamSpec("P")
T = TypeVar("T")
Handler = Callable[[Message], object] | Callable[[Message, Connection], object]


def _blocking(method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate["Queue", P], T]:
    @functools.wraps(method)
    def call(queue: "Queue", /, *arguments: P.args, **options: P.kwargs) -> T:
        return complete(method(queue._client, *arguments, **options))

    return call


def _process(worker: Worker, handler: Callable[..., object], db: Connection | None, blocking: bool) -> Process:
    if db is None:
        return lambda job: handler(job.message)
    inbox = Inbox(worker, OwnConnections(db, handler), blocking)
    if blocking:
        return lambda job: complete(inbox.apply(job, handler))
    return lambda job: inbox.apply(job, handler)


class Queue:
    """A queue. `url`, `token` and `nodes` default to the HIGHWATER_ variables. Threads may share it."""

    def __init__(
        self,
        name: str,
        url: str | None = None,
        *,
        token: str | None = None,
        nodes: Sequence[str] | None = None,
        retry_for: float = 30,
    ) -> None:
        self._network = BlockingNetwork()
        self._transport = Transport(self._network, name, url, token, nodes, retry_for)
        self._client = Client(self._transport)

    create = _blocking(Client.create)
    update = _blocking(Client.update)
    describe = _blocking(Client.describe)
    stats = _blocking(Client.stats)
    delete = _blocking(Client.delete)
    purge = _blocking(Client.purge)
    send = _blocking(Client.send)
    send_batch = _blocking(Client.send_batch)
    receive = _blocking(Client.receive)
    settle = _blocking(Client.settle)
    ack = _blocking(Client.ack)
    nack = _blocking(Client.nack)
    snooze = _blocking(Client.snooze)
    release = _blocking(Client.release)
    extend = _blocking(Client.extend)
    dead_letter = _blocking(Client.dead_letter)
    browse = _blocking(Client.browse)
    redrive = _blocking(Client.redrive)
    pause = _blocking(Client.pause)
    resume = _blocking(Client.resume)
    set_schedule = _blocking(Client.set_schedule)
    get_schedule = _blocking(Client.get_schedule)
    list_schedules = _blocking(Client.list_schedules)
    delete_schedule = _blocking(Client.delete_schedule)

    def work(
        self,
        handler: Handler,
        *,
        concurrency: int = 1,
        timeout_seconds: float | None = None,
        lease_seconds: int | None = None,
        groups: Sequence[str] = (),
        until_empty: bool = False,
        stop: Flag | None = None,
        handle_sigterm: bool = True,
        inbox: Connection | None = None,
    ) -> None:
        """Calls `handler` for each message until `stop` is set or SIGTERM arrives, and extends the lease meanwhile.

        A return acks the message, an exception or exit nacks it, and Ctrl-C releases it. Handlers run on other
        threads if `concurrency` is above 1 or there is a timeout.

        With a database as `inbox`, the handler also gets a connection to it, whose writes take effect exactly once.
        """
        options = Options(concurrency, timeout_seconds, lease_seconds, groups, until_empty, stop)
        worker = Worker(self._transport, options)
        with sigterm.calling(worker.stop) if handle_sigterm else nullcontext():
            ThreadRunner(worker, _process(worker, handler, inbox, blocking=True)).run()

    def close(self) -> None:
        """Closes the idle connections."""
        self._network.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncQueue(Client):
    """`Queue` for asyncio. Use it on one event loop at a time."""

    def __init__(
        self,
        name: str,
        url: str | None = None,
        *,
        token: str | None = None,
        nodes: Sequence[str] | None = None,
        retry_for: float = 30,
    ) -> None:
        self._network = AsyncNetwork()
        self._worker_transport = Transport(BlockingNetwork(), name, url, token, nodes, retry_for)
        super().__init__(Transport(self._network, name, url, token, nodes, retry_for), TaskBatcher)

    async def work(
        self,
        handler: Handler,
        *,
        concurrency: int = 1,
        timeout_seconds: float | None = None,
        lease_seconds: int | None = None,
        groups: Sequence[str] = (),
        until_empty: bool = False,
        stop: Flag | None = None,
        handle_sigterm: bool = True,
        inbox: Connection | None = None,
    ) -> None:
        """Like `Queue.work`, with a task for each message. Cancelling it cancels them and releases their messages."""
        options = Options(concurrency, timeout_seconds, lease_seconds, groups, until_empty, stop)
        worker = Worker(self._worker_transport, options)
        with sigterm.calling(worker.stop) if handle_sigterm else nullcontext():
            await TaskRunner(worker, _process(worker, handler, inbox, blocking=False)).run()

    async def aclose(self) -> None:
        """Closes the idle connections."""
        await self._network.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
