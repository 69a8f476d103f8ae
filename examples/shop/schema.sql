-- schema.sql
CREATE SCHEMA wrs;
CREATE TABLE orders (
  id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  customer text NOT NULL,
  item text NOT NULL,
  status text NOT NULL DEFAULT 'unpaid'
);
