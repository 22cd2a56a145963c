"""MQTT packets and properties, and the client for third-party brokers."""

from typing import TYPE_CHECKING

from flockmq_broker.api import lazy_exports

if TYPE_CHECKING:
    from flockmq_broker.mqtt import client_packets, packets, properties
    from flockmq_broker.mqtt.broker_packets import (
        read_connack,
        read_disconnect,
        read_puback,
        read_reason_string,
        read_suback,
    )
    from flockmq_broker.mqtt.client_packets import REFUSED_UNAVAILABLE
    from flockmq_broker.mqtt.limits import (
        CLIENT_ID_BYTES_MAX,
        KIB,
        MESSAGE_BYTES_MAX,
        MIB,
        PROPERTIES_BYTES_MAX,
    )
    from flockmq_broker.mqtt.packet_connection import (
        KEEP_ALIVE_S,
        UNSENT_HIGH_BYTES,
        PacketConnection,
    )
    from flockmq_broker.mqtt.packets import OversizedPublishError, decode_topic, string_field
    from flockmq_broker.mqtt.properties import take_block
    from flockmq_broker.mqtt.reason_codes import NOT_AUTHORIZED, SUCCESS
    from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text
    from flockmq_broker.mqtt.topic_filters import first_level, levels_overlap
    from flockmq_broker.mqtt.user_properties.alert import AlertMark, read_mark
    from flockmq_broker.mqtt.user_properties.sender import read_sender, with_sender
    from flockmq_broker.mqtt.user_properties.timestamp import TIME_NAME
    from flockmq_broker.optional.bridge.client.mqtt_client import (
        STABLE_S_MIN,
        BrokerAddress,
        BrokerRefusedError,
        Client,
        connect,
        reconnect_forever,
    )
    from flockmq_broker.security.foreign_tls import explain, foreign_context
else:
    __getattr__ = lazy_exports(__file__)
