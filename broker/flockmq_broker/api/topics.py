"""The topic contract, topic names, and delivered messages."""

from typing import TYPE_CHECKING

from flockmq_broker.api import lazy_exports

if TYPE_CHECKING:
    from flockmq_broker.topics import contract, topic_names
    from flockmq_broker.topics.contract import (
        CALL_DEADLINE_MS,
        COUNTER_MAX,
        INCARNATION_MAX,
        READING_MS,
        REFUTATION_BITS,
        RESULT_MS,
        TABLE,
        TTL_MS_MAX,
        DeliveryPolicy,
        Priority,
        Route,
        classify,
        delivery_policy,
        parse,
    )
    from flockmq_broker.topics.delivered import Delivered
    from flockmq_broker.topics.device_records import has_records
    from flockmq_broker.topics.device_topics import (
        OPERATION_SERVICE,
        REFUSED_TOPIC,
        RELEASE_SERVICE,
        RELEASE_TOPIC,
        SCAN_TOPIC,
        WILL_SENDER,
        is_answer_topic,
        is_operation,
        observer_of,
        robot_to_release,
    )
    from flockmq_broker.topics.obsolete import find_obsolete
    from flockmq_broker.topics.slugs import (
        ID_CHARACTERS_MAX,
        NAME_CHARACTERS_MAX,
        as_id,
        derived_id,
        short_hash,
        shortened,
        shortened_distinct,
    )
    from flockmq_broker.topics.timestamps import CLOCK_TOPIC, LOSS_PAYLOAD, TIMESTAMP_PROPERTY
    from flockmq_broker.topics.topic_names import (
        Id,
        TopicError,
        asks_for_past,
        call_topic,
        certificate_topic,
        check_topic_filter,
        check_topic_name,
        chunk_topic,
        fleet_key_topic,
        forbidden_character,
        is_id,
        is_of_other_site,
        is_publishable,
        model_topic,
        obstacle_topic,
        picture_topic,
        resources_topic,
        revocation_topic,
        sensor_topic,
        setting_topic,
        superseded_topic,
        topic_matcher,
        wanted_topic,
    )
    from flockmq_broker.topics.trace_messages import CALL, SERVICE
else:
    __getattr__ = lazy_exports(__file__)
