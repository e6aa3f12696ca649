# SPDX-License-Identifier: Apache-2.0
# Builds Dapr's sidecar into $GOBIN. One file registers each component, so the build runs in a copy without most files.
set -eu
module=github.com/dapr/dapr@v1.19.3
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
go mod download $module
cp -r --no-preserve=mode "$(go env GOMODCACHE)/$module/." "$copy"
cd "$copy/cmd/daprd"
grep -l go:build components/* | grep -vE 'pubsub_(aws_snssqs|kafka|rabbitmq)|mdns' | xargs rm
CGO_ENABLED=0 go install -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -tags allcomponents
