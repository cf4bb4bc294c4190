"""A crash ends every worker of a process, so they take turns to run a job alone."""

import os
import threading
from typing import Protocol

# A turn pauses every queue, also that of a job which the others wait for. So its limit must not grow to days.
_SHARED_SECONDS_MAX = 600


class Member(Protocol):
    def is_idle(self) -> bool: ...


class Turns:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._members: set[Member] = set()
        self._holder: Member | None = None

    def join(self, member: Member) -> None:
        with self._lock:
            self._members.add(member)

    def leave(self, member: Member) -> None:
        with self._lock:
            self._members.discard(member)
        self.end(member)

    def others(self, member: Member) -> set[Member]:
        with self._lock:
            return self._members - {member}

    def limit(self, member: Member, seconds: int) -> int:
        return min(seconds, _SHARED_SECONDS_MAX) if self.others(member) else seconds

    def is_taken(self) -> bool:
        return self._holder is not None

    def take(self, member: Member) -> bool:
        with self._lock:
            if self._holder is None:
                self._holder = member
            return self._holder is member

    def end(self, member: Member) -> None:
        with self._lock:
            if self._holder is member:
                self._holder = None


turns = Turns()
if hasattr(os, "register_at_fork"):
    # A child has none of its parent's threads.
    os.register_at_fork(after_in_child=turns.reset)
