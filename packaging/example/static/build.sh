#!/bin/sh
# Stands for a bundler: replaces build/site and build/assets, where a script's name contains its hash.
set -eu
cd "$(dirname "$0")"
script=app-$(sha256sum src/app.js | cut -c 1-8).js

rm -rf build
mkdir -p build/assets build/site/public/downloads
cp src/app.js "build/assets/$script"
cp src/nginx.conf src/site.service build/site
sed "s/app\.js/$script/" src/index.html >build/site/public/index.html
seq 5000 >build/site/public/downloads/numbers.txt
