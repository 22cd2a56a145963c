"""The targets of the benchmarks.

Those of `radio`, `warehouse`, `board`, `swarm`, `team`, `rovers`, `amqtt` and `detectors`, and the times of `models`,
are goals. All others guard a property against regressions: nothing is lost, a cost is bounded, or one load does not
disturb another. A benchmark prints each target beside its figure.
Plain speed is guarded only as a ratio to a peer. `--against` shows whether a change has cost any.
"""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["TARGETS", "RatioTarget", "verdict"]


class RatioTarget(NamedTuple):
    """A bound for one ratio of a benchmark."""

    meaning: str
    bound: float
    at_least: bool = False

    def judge(self, value: object) -> str:
        """Return the bound, and whether a value meets it."""
        bound = f"{'at least' if self.at_least else 'at most'} {self.bound:,g}"
        if not isinstance(value, int | float):
            return bound
        return f"{bound}: {'met' if self.is_met(value) else 'missed'}"

    def is_met(self, value: float) -> bool:
        """Return whether a value meets the bound."""
        return value >= self.bound if self.at_least else value <= self.bound


TARGETS: Final[dict[str, dict[str, RatioTarget]]] = {
    "radio": {
        "loss_age_p99_vs_best": RatioTarget(
            "10 % loss: 99th percentile of the age over that of the best other system", 1
        ),
        "rollout_age_p99_ms": RatioTarget("10 MB at 2 Mbit/s: 99th percentile of the age", 200),
        "rollout_fallback_ms": RatioTarget("time in the fallback meanwhile", 0),
        "dead_spot_recovery_ms": RatioTarget("recovery from 6 s with a backlog of 3 MB", 300),
    },
    "warehouse": {
        "packets_in_100_s": RatioTarget("packets a second into a robot among 100 observers", 170),
        "packets_out_100_s": RatioTarget("the same out of it", 65),
        "robots_per_access_point": RatioTarget(
            "such robots that fit on an access point, by a model", 10, at_least=True
        ),
        "disk_gb_day": RatioTarget("GB a day written with one new person a second", 0.5),
        "uplink_gap_ms": RatioTarget("longest gap in deciding reports when the uplink dies", 500),
        "udp_gap_ms": RatioTarget("the same when UDP is suddenly blocked", 500),
        # Before you raise one of these, try to do the new work after the report or the command has been written.
        "camera_bytecodes": RatioTarget("bytecodes from a camera's scan to its report", 46_500),
        "relay_bytecodes": RatioTarget("bytecodes for relaying that report", 9_000),
        "model_bytecodes": RatioTarget("bytecodes from that report to a model's command", 27_200),
        "curve_bytecodes": RatioTarget("bytecodes from that report to a curve's command", 34_000),
    },
    "board": {
        "p50_100_vs_5": RatioTarget("report to command: median among 100 over that among 5", 2),
    },
    "loop": {
        "p50_vs_hand_written": RatioTarget(
            "sighting to command: median over that of the faster hand-written program", 2.2
        ),
    },
    "team": {
        "pieces_vs_perfect": RatioTarget(
            "pieces a minute, over those with perfect sharing", 0.95, at_least=True
        ),
        "lossy_pieces_vs_perfect": RatioTarget("the same at 10 % packet loss", 0.9, at_least=True),
        "avoidable_wasted_picks": RatioTarget("avoidable wasted picks for 24 pieces", 2),
        "never_collected": RatioTarget("pieces that are never collected", 0.5),
        "driven_vs_no_sharing": RatioTarget("distance driven, over that without sharing", 0.6),
        "agent_cpu_vs_released": RatioTarget("the agent's CPU time, over that of 0.16.0", 0.35),
    },
    "swarm": {
        "p50_ms": RatioTarget(
            "an agent's obstacle to the result at the neighbour's agent: median", 5
        ),
        "p99_ms": RatioTarget("the same, 99th percentile", 12),
        "p50_vs_hand_written": RatioTarget("that median over the hand-written program's", 2.5),
    },
    "rovers": {
        "packets_5_s": RatioTarget("packets a second among five rovers", 470),
        "loss_5_p99_ms": RatioTarget("their obstacles at 10 % loss: 99th percentile", 40),
        "packets_10_s": RatioTarget("packets a second among ten rovers", 1_300),
        "kb_10_s": RatioTarget("their kB a second", 250),
        "airtime_10": RatioTarget("their share of the channel", 0.42),
        "cpu_10_percent": RatioTarget("CPU time of one of their devices, in % of a core", 10),
        "loss_10_moved_p99_ms": RatioTarget("a moved obstacle at 10 % loss: 99th percentile", 250),
        "loss_10_new_p99_ms": RatioTarget("the same for a new obstacle", 80),
        "silent_gap_ms": RatioTarget("longest delay while a link is silent", 500),
        "silent_relays_gap_ms": RatioTarget("the same for the link between two relays", 500),
        "airtime_20_relays": RatioTarget(
            "share of the channel for twenty rovers with two relays", 0.5
        ),
    },
    "mosquitto": {
        "one_client_vs_best_syncing": RatioTarget(
            "one client's throughput over that of the best peer that syncs", 2.6, at_least=True
        ),
        "one_client_at_amqtt_vs_best_syncing": RatioTarget(
            "the same at amqtt's port", 2.6, at_least=True
        ),
    },
    "clients": {
        "row_p50_vs_mosquitto": RatioTarget("latency across three brokers over Mosquitto's", 2.5),
        "row_paho_vs_mosquitto": RatioTarget("the same for the throughput", 0.7, at_least=True),
    },
    "broker": {
        "many_filters_vs_mosquitto": RatioTarget(
            "throughput on 20,000 topics over Mosquitto's", 0.7, at_least=True
        ),
    },
    "heal": {
        "converged_ms": RatioTarget("time until both halves agree after a 10 s split", 1_000),
        "bytes_over_missing": RatioTarget("bytes sent over bytes missing", 1.3),
    },
    "attacks": {
        "outside": RatioTarget("attacks that double the p99 latency and add 5 ms", 0),
    },
    "infer": {
        "swap_p99_over_quiet": RatioTarget(
            "p99 decision time while a model is replaced, over the usual one", 2
        ),
        "decision_p99_difference_ms": RatioTarget("what 5,000 messages/s add to that p99", 1.4),
        "bad_models_survived": RatioTarget("share of damaged models rejected", 1, at_least=True),
    },
    "pilot": {
        "float32_over_plain": RatioTarget("from a picture to its result, over a plain loop", 1.3),
        "int8_over_plain": RatioTarget("the same with a quantised model", 1.3),
        "recorded_over_alone": RatioTarget(
            "the device's time with a recorder, over that without", 1.1
        ),
        "recorder_mbit_per_s": RatioTarget("that recorder's traffic with JPEG, in Mbit/s", 1.5),
    },
    "export": {
        "size_over_pixels": RatioTarget("size of a drive's arrays over that of its pixels", 1.05),
        "time_over_json": RatioTarget("time to write and load them, over that of JSON lines", 0.05),
        "long_time_per_frame": RatioTarget("time per frame: 50,000 frames over 5,000", 1.2),
        "long_peak_mb": RatioTarget("memory that the export of 50,000 frames needs", 300),
    },
    "cameras": {
        "four_over_one": RatioTarget(
            "memory of a device with four cameras and one model over that with one camera", 1.5
        ),
    },
    "detectors": {
        "time_over_file": RatioTarget(
            "CPU time for a frame: a published detector over `model = FILE`", 1.1
        ),
        "memory_over_file": RatioTarget("the same for the device's memory", 1.15),
    },
    "models": {
        "new_version_ms": RatioTarget("time until five devices run a new version of 4 MB", 1_500),
        "rollback_ms": RatioTarget("the same for a rollback", 100),
        "rollback_results_ms": RatioTarget("time until all give its results, at 10 Hz", 250),
        "publisher_copies": RatioTarget("copies that the publisher sends", 3),
        "obstacle_p99_over_quiet": RatioTarget(
            "p99 obstacle latency during this, over the usual one", 1.5
        ),
        "chain_over_hop": RatioTarget("time for four hops over that for one", 2),
        "chunks_fetched_twice": RatioTarget("chunks fetched again after a kill", 1),
        "delta_over_full": RatioTarget("size of a delta over the full file", 0.1),
    },
    "amqtt": {
        "qos0_vs_stock": RatioTarget(
            "QoS 0 messages per CPU second over stock amqtt's", 0.8, at_least=True
        ),
        "qos1_vs_stock": RatioTarget("the same, QoS 1", 0.8, at_least=True),
        "idle_cpu_vs_without": RatioTarget(
            "CPU time of a device whose amqtt has no clients over one without it", 1.05
        ),
        "cpu_vs_own_port": RatioTarget(
            "CPU time of a lone message at amqtt's port over that at flockmq's", 1.2
        ),
        "p50_vs_own_port": RatioTarget("the same, median latency", 1.2),
    },
    "together": {
        "stages_mbps": RatioTarget("traffic of a device at ten forecasts a second, Mbit/s", 1),
        "stages_different": RatioTarget("answers that differ from the whole model's", 0),
        "killed_unanswered": RatioTarget("requests without an answer when the helper is killed", 0),
        "killed_asked_after_1_s": RatioTarget(
            "requests sent to the killed helper after more than a second", 0
        ),
        "load_off_speed": RatioTarget(
            "deviation of two helpers' shares of the load from their speeds", 0.2
        ),
        "guests_decisions_p99": RatioTarget(
            "a helper's own decisions, p99 over an idle one's", 1.5
        ),
        "guests_messages_p99": RatioTarget(
            "urgent messages to a helper, p99 over an idle helper's", 1.5
        ),
        "votes_wrong": RatioTarget("wrong results in 1,000 with one of three lying", 0),
        "votes_honest_blamed": RatioTarget("honest devices blamed in that run", 1),
        "student_quality": RatioTarget(
            "mean error of the large model over that of a small one that may ask it",
            0.97,
            at_least=True,
        ),
        "student_asked": RatioTarget("share of inputs for which the large model is asked", 0.2),
    },
    "results": {
        "worse_rolled_back": RatioTarget(
            "versions with 46 % more error that are rolled back within ten minutes",
            0.9,
            at_least=True,
        ),
        "similar_rolled_back": RatioTarget("the same with 2 % more error", 0.01),
    },
    "learn": {
        "newcomer": RatioTarget(
            "accuracy on a watch that only others' lessons taught", 0.74, at_least=True
        ),
        "newcomer_new": RatioTarget(
            "the same on exercises that the model's maker does not know", 0.62, at_least=True
        ),
        "newcomer_taught_too": RatioTarget(
            "the same on all exercises, with two lessons of its owner", 0.78, at_least=True
        ),
        "lost_to_liars": RatioTarget(
            "accuracy lost if three of twelve watches lie about all exercises", 0.05
        ),
        "bytes_per_label": RatioTarget(
            "what a label adds to a message, with the longest vectors", 400
        ),
    },
    "backbone": {
        "devices_mbit_s": RatioTarget(
            "10,000 simulated devices, 36 a site, all forecasting: traffic each way, p99", 1.0
        ),
        "gateways_mbit_s": RatioTarget("the same of gateways", 1.2),
        "busy_received": RatioTarget(
            "bytes received by a device that asked for nothing, over those without a backbone", 1.02
        ),
        "idle_received": RatioTarget("the same in an idle site", 1.1),
        "received_300_vs_3": RatioTarget("the same with 300 sites, over 3", 1.01),
        "idle_kb_hour": RatioTarget(
            "site that nobody asks about: kB an hour to and from the broker, TLS included", 100
        ),
        "sent_to_10_vs_1": RatioTarget(
            "bytes that a site sends while ten others want the same, over one", 1.05
        ),
        "model_bytes": RatioTarget("model bytes that enter a site, over those it lacked", 1.1),
        "forecast_error": RatioTarget(
            "forecast error with neighbours in another site, over the same site", 1.01
        ),
        "reading_p99_ms": RatioTarget(
            "age of another site's reading on arrival, 30 ms from the backbone, p99", 150
        ),
    },
}
"""The targets by benchmark and ratio."""


def verdict(benchmark: str, ratio: str, value: object) -> str:
    """Return the target of a ratio and whether a value meets it; empty if the ratio has none."""
    target = TARGETS.get(benchmark, {}).get(ratio)
    return target.judge(value) if target else ""
