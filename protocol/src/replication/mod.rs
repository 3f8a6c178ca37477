//! What the members of a broker set, name servers and standbys tell each other.

pub mod epoch;
pub mod member_health;
pub mod release;
pub mod standby;
