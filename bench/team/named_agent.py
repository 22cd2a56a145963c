"""The agent for the field of named samples, as a class. `real.py` copies it into the released folder."""

from rover_control import Agent, Report, Result, run


class Driver(Agent):
    """Does what the released agent does. That field's sensor misses nothing."""

    reached: str | None = None

    def sense(self, report: Report) -> None:
        """Put the visible samples on every rover's map, and remove the rover's own if it is gone."""
        reached = self.reached  # `act` may change it while the sensor is read
        samples = self.rover.visible_samples()
        if reached and reached not in samples:
            report.remove_obstacle(reached)
        for name, (x_m, y_m) in samples.items():
            report.obstacle(name, kind="sample", x_m=x_m, y_m=y_m, ttl_s=600, shared=True)

    def act(self, result: Result, report: Report) -> None:  # noqa: ARG002 - it reports nothing
        """Follow the model's newest result, and claim the sample that it has chosen."""
        self.rover.drive(*result.outputs["command"])
        self.claim = result.rows["samples"][result.outputs["choice"]]
        self.reached = self.claim if result.outputs["arrived"] else None


if __name__ == "__main__":
    run(Driver)
