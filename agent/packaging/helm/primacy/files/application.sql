-- Creates the application's database and its owner in a new cluster. In a restored one, it sets the owner's password.
\set password `cat /etc/primacy-application/password 2> /dev/null || true`
SET log_statement = none;
SET log_min_duration_statement = -1;
SET log_min_error_statement = panic;
SELECT :'password' <> '' AS has_password \gset
\if :has_password
SELECT format('CREATE ROLE %I', :'owner') WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = :'owner') \gexec
ALTER ROLE :"owner" LOGIN PASSWORD :'password';
SELECT format('CREATE DATABASE %I OWNER %I', :'database', :'owner') WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'database') \gexec
\endif
