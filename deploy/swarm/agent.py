"""A rover's agent. It reports what the rover sees, and drives at the speed that the model sets."""

from rover_control import Agent, Report, Result, run  # flockmq supplies this package


class Driver(Agent):
    """`self.rover` is the `Rover` of hardware.py, or on a board that of real_hardware.py."""

    step_s = 0.5  # each step calls `sense`, and reports the rover's `pose()`

    def sense(self, report: Report) -> None:
        """Put the rocks that the rover sees on every rover's map, and count them."""
        for name, (x_m, y_m) in self.rover.visible_rocks().items():
            report.obstacle(name, kind="rock", x_m=x_m, y_m=y_m, shared=True)
            report.add_to_count("sightings", id=name)  # a repeated id counts once

    def act(self, result: Result, report: Report) -> None:
        """Follow the model's newest result. The rover stops if the next one is late."""
        self.rover.drive(result.outputs["speed"])


if __name__ == "__main__":
    run(Driver)
