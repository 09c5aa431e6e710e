//! Tests of uploads, of the retention of local files and of objects, and of the settings that the tier rejects.
