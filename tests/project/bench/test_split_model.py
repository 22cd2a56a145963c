"""The measured junction of `sites`, whose model of pictures is split over three devices."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import sites
from bench.city.real_junction import count_differing
from bench.city.split_model import frame_at, model_file, run_whole
from bench.city.split_roles import Forecast
from bench.radio import namespaces
from flockmq_agent.engine.runtimes.tflite import find_runtime


@pytest.mark.slow
def test_difference_shows_another_input_of_the_light_or_the_camera():
    queues = [1, 2, 3, 4]
    values = run_whole(find_runtime().load(model_file(), 1), frame_at(5), queues)
    assert count_differing({5: Forecast(0, 0, values, [[9, 2, 3, 4], queues])}) == 0
    assert count_differing({5: Forecast(0, 0, values, [[9, 2, 3, 4]])}) == 1
    assert count_differing(dict.fromkeys(range(6, 16), Forecast(0, 0, values, [queues]))) >= 9


@pytest.mark.long
async def test_split_forecaster_gives_the_results_of_the_whole_one():
    if reason := namespaces.missing():
        pytest.skip(reason)
    split, central, city = (await sites.run(quick=True)).systems.values()
    assert split["differing"] == central["differing"] == 0
    assert split["light_mbit_s"] < split["gateway_mbit_s"] < city["split_max_mbit_s"]
    assert split["camera_mbit_s"] < central["camera_mbit_s"] / 4
