"""What the page has of the fleet."""

from flockmq.features.http.page.fleet_view import FleetView, ViewSection, runs_on
from flockmq_agent.contract.messages import ModelStatus
from flockmq_agent.world.reducer import World
from flockmq_broker.topics.topic_names import model_status_topic
from tests.agent.world import world_inputs as inputs
from tests.agent.world.world_inputs import SITE, WALL_MS, S
from tests.features.http.page.pages import finished


def test_runtime_is_named_by_its_processor():
    assert runs_on("ai_edge_litert", ["Edge TPU"]) == "CPU, LiteRT, Edge TPU"
    assert runs_on("libedgetpu.so.1 in ai_edge_litert", ["Edge TPU"]) == "Edge TPU"
    assert runs_on("onnxruntime on a GPU") == "GPU, ONNX Runtime"
    assert not runs_on("")


def test_values_that_were_left_out_come_when_there_is_room():
    section = ViewSection(lambda key, value: (key, value), 2)
    first = {"a": "1", "b": "2", "c": "3", "d": "4"}
    assert finished(section.update(first)) == {"a": "1", "b": "2"}
    assert section.left_out == 2
    second = {key: first[key] for key in "bcd"}
    assert finished(section.update(second)) == {"a": None, "c": "3"}
    assert section.left_out == 1
    assert finished(section.update(dict(second))) == {}
    assert finished(section.update({"d": "4"})) == {"b": None, "c": None, "d": "4"}
    assert section.left_out == 0


def test_models_results_and_readings_become_records_that_change_only_with_what_is_shown():
    world, view = World(SITE, "a"), FleetView()
    status = ModelStatus(
        name="forecast", version="1.2", manifest="0" * 64, sha256="0" * 64, state="failed", reason="too slow",
        running="1.1", refused={}, at_ms=WALL_MS,
    )  # fmt: skip
    topic = model_status_topic(site=SITE, device="j-2", name="forecast")
    world.apply_batch(
        [
            inputs.model(2),
            inputs.delivered("j-2", inputs.clock(), topic, status),
            inputs.inference(),
            inputs.measurement(x_m=1.0),
        ],
        S,
    )
    changes = finished(view.update(world.snapshot(), S, WALL_MS))
    assert changes["models"] == {"forecast": "1.2"}
    assert changes["running"] == {"j-2 forecast": ["failed", "1.2", "1.1", "too slow", {}]}
    assert changes["decisions"] == {"j-2 forecaster": 1.0}
    assert changes["readings"] == {"j-2 pose": 1}
    world.apply_batch([inputs.inference(at=1), inputs.measurement(at=1, x_m=2.0)], S)
    assert not finished(view.update(world.snapshot(), S, WALL_MS)).keys() & {
        "decisions",
        "readings",
    }
    later = finished(view.update(world.snapshot(), 100 * S, WALL_MS))
    assert later["decisions"] == {"j-2 forecaster": None}
