-- The tables of TPC-C that New-Order and Payment use. The columns w, d and c number warehouses, districts and customers.

CREATE TABLE warehouses (w int PRIMARY KEY, name text, address text, tax int, ytd bigint);
CREATE TABLE clerks (w int, name text, PRIMARY KEY (w, name));
CREATE TABLE districts (w int, d int, name text, address text, tax int, ytd bigint, next int, PRIMARY KEY (w, d));
CREATE TABLE customers (
  w int, d int, c int, first text, last text, address text, credit text, discount int, balance bigint, ytd bigint, payments int,
  notes text, PRIMARY KEY (w, d, c)
);
CREATE INDEX ON customers (w, d, last, first);
CREATE TABLE items (item int PRIMARY KEY, name text, price int, description text);
CREATE TABLE stocks (w int, item int, quantity int, ytd int, orders int, infos text[], remark text, PRIMARY KEY (w, item));
CREATE TABLE payments (w int, d int, c int, paid timestamptz, amount int, place text);
CREATE TABLE orders (w int, d int, number int, customer int, entered timestamptz, size int, PRIMARY KEY (w, d, number));
CREATE INDEX ON orders (w, d, customer, number);
CREATE TABLE new_orders (w int, d int, number int, PRIMARY KEY (w, d, number));
CREATE TABLE lines (
  w int, d int, number int, line int, item int, quantity int, amount int, info text, PRIMARY KEY (w, d, number, line)
);
