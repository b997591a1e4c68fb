"""Makes blocking calls awaitable.

Each call has its own daemon thread. In the pool of `asyncio.to_thread`, a few long waits would block all other calls,
and a canceled wait would keep the program from exiting.
"""

from __future__ import annotations

import asyncio
import functools
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    P = ParamSpec("P")
T = TypeVar("T")


def awaitable(function: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    @functools.wraps(function)
    async def call(*args: P.args, **options: P.kwargs) -> T:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(function(*args, **options))
            except Exception as error:
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return await asyncio.wrap_future(future)

    return call


def iterable(function: Callable[P, Iterator[T]]) -> Callable[P, AsyncIterator[T]]:
    @functools.wraps(function)
    async def call(*args: P.args, **options: P.kwargs) -> AsyncIterator[T]:
        values = await awaitable(function)(*args, **options)
        while (value := await awaitable(lambda: next(values, None))()) is not None:
            yield value

    return call
