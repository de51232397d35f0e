# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

cd "$root"
step "actionlint"
actionlint .github/workflows/*.yml
step "shellcheck"
shellcheck --external-sources tests/e2e/packaging/{,checks/}*.sh "$packaging"/{install.sh,debian/p*}
step "ansible-lint"
cp -r "$packaging/ansible/quorate" "$work"
cd "$work/quorate"
quietly ansible-lint --offline --strict --profile production
