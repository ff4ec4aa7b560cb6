-- Updates the extension quorate from 1.2 to 1.3.

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

-- End of the copied functions.
