"""Runs Kafka Streams, Kafka Connect and MirrorMaker 2 against Millrace. `scripts/applications` is the entry point."""
