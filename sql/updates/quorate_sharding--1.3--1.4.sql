-- Updates the extension quorate_sharding from 1.3 to 1.4.

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

-- End of the copied functions.
