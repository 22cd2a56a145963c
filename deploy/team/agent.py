"""A rover's agent. It reports what the camera detects, follows the model, and picks up litter."""

from rover_control import Agent, Report, Result, run  # flockmq supplies this package


class Driver(Agent):
    """`self.rover` is the `Rover` of hardware.py, or on a board that of real_hardware.py."""

    timeout_s = 0.6  # without a newer result, the rover stops before it can hit anything
    collected = missed = None  # the targets of the last full and the last empty pick

    def sense(self, report: Report) -> None:
        """Report the camera's newest frame, also if it shows nothing."""
        detections, age_ms = self.rover.detections()
        report.scan("camera", detections, frame="self", age_ms=age_ms)

    def act(self, result: Result, report: Report) -> None:
        """Claim the goal that the model has chosen, and drive there or pick it up."""
        goals = [*result.rows["litter"], *result.rows["places"], None]
        self.claim = goals[result.outputs["choice"]]
        if self.claim == self.missed and result.outputs["in_reach"]:
            report.dismiss(self.claim)  # the rover has aimed well, so this is a stain
        elif not result.outputs["arrived"]:
            self.missed = None
            self.rover.drive(*result.outputs["command"])
        else:
            self.rover.stop()
            if self.claim == self.collected or self.rover.pick():  # a late result still lists it
                self.collected = self.claim
                report.remove_obstacle(self.claim)
            else:
                self.missed = self.claim


if __name__ == "__main__":
    run(Driver)
