//! The JSON types that users see, with their JSON Schemas.
