"""The places of one queue. No I/O, and no lock."""

from collections import OrderedDict
from collections.abc import Callable

Wake = Callable[[], None]


class Places:
    """Hands each free place to the longest waiter, in constant time.

    The semaphore of `threading` lets a busy thread overtake waiters for ever, and that of `asyncio` searches its waiters to cancel one.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self.waiters: OrderedDict[Wake, None] = OrderedDict()

    def take(self) -> bool:
        if not self._free:
            return False
        self._free -= 1
        return True

    def begin_wait(self, wake: Wake) -> None:
        self.waiters[wake] = None

    def end_wait(self, wake: Wake) -> bool:
        """Returns whether the waiter has been given a place."""
        has_place = wake not in self.waiters
        self.waiters.pop(wake, None)
        return has_place

    def give_back(self) -> None:
        if self.waiters:
            wake, _ = self.waiters.popitem(last=False)
            wake()
        else:
            self._free += 1
