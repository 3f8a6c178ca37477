//! Frames, headers, bodies and messages, against recorded data and at random.

mod bodies;
mod body_round_trips;
mod frames;
mod fuzz_corpus;
mod golden_bodies;
mod golden_frames;
mod golden_headers;
mod golden_values;
mod json_header;
mod message_golden;
mod message_properties;
mod no_allocation;
mod registration_bodies;
mod round_trip;
mod rules_golden;
mod support;
mod usual_send;
