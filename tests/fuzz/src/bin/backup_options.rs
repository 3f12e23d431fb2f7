//! Fuzzes the backup settings, recovery targets and S3 credentials that operators write.

#![cfg_attr(fuzzing, no_main)]

primacy_fuzz::target!(primacy_fuzz::backup_options);
