-- complain if script is sourced in psql, rather than via CREATE EXTENSION
\echo Use "SELECT quorate.init_shard(...)" to load this file. \quit
