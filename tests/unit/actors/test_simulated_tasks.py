"""Simulated processes share one OS thread, but each has its own current asyncio task."""

import asyncio

from trouped.actors.simulated.polling import EventLoop
from trouped.actors.simulated.scheduler import Machine, Scheduler


def test_a_task_that_blocks_lets_the_tasks_of_other_processes_run():
    scheduler, kept = Scheduler(0), []

    async def block():
        task = asyncio.current_task()
        scheduler.suspend(1.0)
        kept.append(asyncio.current_task() is task)

    def main():
        with asyncio.Runner(loop_factory=lambda: EventLoop(scheduler, lambda: 0.0)) as runner:
            runner.get_loop().run_until_complete(block())

    processes = [scheduler.spawn(name, Machine(), main) for name in "ab"]
    scheduler.suspend(2.0)
    scheduler.close()

    assert ([one.error for one in processes], kept) == ([None, None], [True, True])
