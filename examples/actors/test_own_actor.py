"""An actor of your own, with its own messages."""

from dataclasses import dataclass

from trouped.actors.contracts import Contract
from trouped.actors.runtime.base import Actor, handles
from trouped.environment import env
from trouped.transport.local.mailbox import Tick


@dataclass
class SetAlarm:
    """Asks for a Rang after some time."""

    seconds: int


@dataclass
class Rang:
    """Reports that the time has passed."""


class AlarmClock(Actor):
    """Takes its time from `env`, so that it also runs in virtual time."""

    contract = Contract(receives={"sleeper": (SetAlarm,)}, sends={"sleeper": (Rang,)})
    due = None

    @handles(SetAlarm)
    def set_alarm(self, message):
        """Start the countdown."""
        self.due = env.monotonic() + message.seconds

    @handles(Tick)
    def tick(self, message):
        """Ring if it is time. A Tick comes every second."""
        if self.due is not None and message.now >= self.due:
            self.due = None
            self.send("sleeper", Rang())


def test_it_rings_after_ten_minutes(isolated_actor):
    clock = isolated_actor("alarm-clock", actor_class=AlarmClock, virtual_time=True)
    clock.send("sleeper", SetAlarm(600))

    clock.expect_no(Rang, within=599)
    clock.expect(Rang, timeout=3)
