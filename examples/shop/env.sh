# env.sh
export POSTGRES=postgres://postgres:postgres@127.0.0.1:5432
export DATABASE_URL=$POSTGRES/shop
export RELAY_URLS=http://127.0.0.1:8080
export WRS_CONFIG=wrs.toml
export WRS_AUTH_TOKEN=$(cat secrets/api-token)
export WRS_JWT_SECRET=$(cat secrets/jwt)
export SESSION_SECRET=$(cat secrets/session)

export RELAY_URLS=$RELAY_URLS,http://127.0.0.1:8081,http://127.0.0.1:8082
