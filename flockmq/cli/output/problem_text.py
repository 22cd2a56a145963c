"""Formats a device's problems for the terminal: a one-line verdict, and each problem with its cause and remedy."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.text import Text

from flockmq.cli.output.text import count_of, duration, printable
from flockmq_agent.contract.payloads.problem import NOTE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.problem import Problem


def health_verdict(problems: Sequence[Problem]) -> Text:
    """Return the overall verdict: "All is well", or the number of problems."""
    if not problems:
        return Text("All is well", "bold green")
    colour = "yellow" if all(problem.level == NOTE for problem in problems) else "red"
    return Text(count_of(len(problems), "problem"), f"bold {colour}")


def headline(problem: Problem) -> Text:
    """Return what is wrong, and for how long, in one line."""
    # A problem of the kind "device" has the device as its subject, as in "cellar is lost".
    separator = " " if problem.kind == "device" else ": "
    device = problem.device + separator if problem.device else ""
    text = Text(printable(device + problem.what), "yellow" if problem.level == NOTE else "red")
    if problem.for_s:
        text.append(f" (for {duration(problem.for_s)})", "default")
    return text


def in_full(problem: Problem) -> Text:
    """Return a problem with its cause and remedy, in up to three lines."""
    text = headline(problem)
    for line in (problem.why, problem.do and f"-> {problem.do}"):
        if line:
            text.append(f"\n   {printable(line)}", "default")
    return text


def in_one_line(problem: Problem) -> Text:
    """Return a problem with its cause and remedy, in one line."""
    text = headline(problem)
    about = "; ".join(filter(None, (problem.why, problem.do)))
    return text.append(f": {printable(about)}" if about else "", "default")
