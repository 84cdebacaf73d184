"""A queue that serves clients in turn, by cost: weighted fair queueing (Demers et al., 1989).

A *flow* is one connection of a client. Its items keep their order. The item that leaves next is the
one that would finish first if all waiting clients were served at once and equally, and each
client's flows shared its part. A cheap item of a quiet flow therefore overtakes any backlog, and an
expensive one is never starved. A flow that has no items is forgotten.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from typing import Generic, TypeVar

T = TypeVar("T")


class _Flow(Generic[T]):
    __slots__ = ("client", "connection", "cost", "items")

    def __init__(self, connection: Hashable, client: str) -> None:
        self.connection = connection
        self.client = client
        self.items: deque[tuple[T, int]] = deque()
        self.cost = 0


class FairQueue(Generic[T]):
    """The waiting items of all clients. Costs are positive, in any one unit."""

    def __init__(self, client_of: Callable[[T], str]) -> None:
        """A flow belongs to the client of its first item."""
        self.cost = 0
        """The cost of all items."""
        self._client_of = client_of
        self._length = 0
        self._flows: dict[Hashable, _Flow[T]] = {}
        self._flow_counts: dict[str, int] = {}  # by client
        self._heap: list[tuple[float, int, _Flow[T]]] = []  # by the finish time of the first item
        self._ties = count()
        self._virtual_time = 0.0  # the service that a client which always waits has received

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[T]:
        return (item for flow in self._flows.values() for item, _ in flow.items)

    def push(self, connection: Hashable, item: T, cost: int = 1) -> None:
        """Add an item behind the others of its connection."""
        flow = self._flows.get(connection)
        if flow is None:
            flow = self._flows[connection] = _Flow(connection, self._client_of(item))
            flows = self._flow_counts[flow.client] = self._flow_counts.get(flow.client, 0) + 1
            heappush(self._heap, (self._virtual_time + cost * flows, next(self._ties), flow))
        flow.items.append((item, cost))
        flow.cost += cost
        self.cost += cost
        self._length += 1

    def pop(self) -> T:
        """Remove the item whose turn it is. Raises IndexError if there is none."""
        finish, _, flow = self._heap[0]
        item, cost = flow.items.popleft()
        flows = self._flow_counts[flow.client]
        # Flows come and go, so the estimate is kept between the item's own start and finish.
        estimate = min(finish, self._virtual_time + cost / len(self._flow_counts))
        self._virtual_time = max(self._virtual_time, estimate, finish - cost * flows)
        self._removed(flow, cost)
        if flow.items:
            _, cost = flow.items[0]
            heapreplace(self._heap, (finish + cost * flows, next(self._ties), flow))
        else:
            heappop(self._heap)
        return item

    def shed(self, connection: Hashable) -> T | None:
        """Make room for a connection's item by removing the newest item of the longest queue.

        A flow's length is weighted by the number of its client's flows. Returns None, and removes
        nothing, if the connection's own queue has at least half of the average length.
        """

        def length(flow: _Flow[T]) -> int:
            return flow.cost * self._flow_counts[flow.client]

        own = length(self._flows[connection]) if connection in self._flows else 0
        if 2 * own * len(self._flow_counts) >= self.cost:
            return None
        longest = max(self._flows.values(), key=length)
        item, cost = longest.items.pop()
        self._removed(longest, cost)
        self._prune()
        return item

    def _removed(self, flow: _Flow[T], cost: int) -> None:
        flow.cost -= cost
        self.cost -= cost
        self._length -= 1
        if not flow.items:
            del self._flows[flow.connection]
            if others := self._flow_counts.pop(flow.client) - 1:
                self._flow_counts[flow.client] = others

    def _prune(self) -> None:
        if len(self._heap) > len(self._flows):
            self._heap = [(finish, tie, flow) for finish, tie, flow in self._heap if flow.items]
            heapify(self._heap)
