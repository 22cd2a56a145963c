"""The traffic scenario: road junctions that forecast their queues. The demo runs it.

`sensor.py` replays the traces in `recordings/`. `features.py` and `forecast.py` build the input of the forecasters in
`models/`. `city_map.py` puts a junction on the page's map.

The scenario also has these modules outside this folder:

- `apps/traffic/`: the data files, which are `recordings/`, `models/` and `city.png`.
- `contract/payloads/junction.py`: the reading's fields, which every device validates.
- `features/cameras/junction_reading.py`: a camera's reading in the same format.
- `core/optional_names/`: the defaults of device.toml, and a reading's summary in `flockmq status --world`.
"""
