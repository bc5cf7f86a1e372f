#!/usr/bin/env bash
# Runs the tests that need a broker against RabbitMQ 4 from conda-forge, instead of Debian's RabbitMQ 3.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/say.sh
. scripts/tools.sh

export TEST_RABBITMQ_PREFIX=$TOOLS/rabbitmq4
if [ ! -x "$TEST_RABBITMQ_PREFIX/lib/rabbitmq/sbin/rabbitmq-server" ]; then
    have micromamba || die "installing RabbitMQ 4 needs micromamba in PATH"
    micromamba create -q -y -p "$TEST_RABBITMQ_PREFIX" --override-channels -c conda-forge rabbitmq-server=4.2.5
fi
# The environment has other programs too, such as perl and openssl, which must not replace the system's.
erlang=$(mktemp -d)
trap 'rm -r "$erlang"' EXIT
ln -s "$TEST_RABBITMQ_PREFIX"/bin/{erl,epmd,escript} "$erlang"
mapfile -t modules < <(cd server/tests/it && grep -rl testbed::rabbit -- * | sed 's|\.rs$|::|; s|/|::|g')
PATH=$erlang:$PATH scripts/test.sh --no-fail-fast "${modules[@]}"
