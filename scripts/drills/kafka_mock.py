"""Runs librdkafka's mock cluster, a Kafka broker in memory that listens on the loopback interface."""

import contextlib
import ctypes
from collections.abc import Iterator

PRODUCER = 0


@contextlib.contextmanager
def start_broker(topic: str) -> Iterator[str]:
    """Starts a broker that has this topic, and yields its address."""
    library = ctypes.CDLL("librdkafka.so.1")
    library.rd_kafka_new.restype = ctypes.c_void_p
    library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
    library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
    error = ctypes.create_string_buffer(512)
    client = ctypes.c_void_p(library.rd_kafka_new(PRODUCER, None, error, ctypes.c_size_t(len(error))))
    assert client, error.value
    cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(client, 1))
    try:
        assert library.rd_kafka_mock_topic_create(cluster, topic.encode(), 1, 1) == 0
        yield library.rd_kafka_mock_cluster_bootstraps(cluster).decode()
    finally:
        library.rd_kafka_mock_cluster_destroy(cluster)
        library.rd_kafka_destroy(client)
