# shellcheck shell=bash
# Sets the configs in its arguments, from $0 on. Those in DEFAULTS keep a value that is already set.
set -euo pipefail
stored=$(millrace-controller configs)
defaults=${DEFAULTS?}
changes=()
for config in "$0" "$@"; do
  name=${config%%=*}
  value=$(echo "$stored" | awk -v name="$name" '$1 == name && $3 == "true" {print $2}')
  if [[ -n $value && " $defaults " == *" $name "* ]] && ((value <= BROKERS)); then
    echo "keeping $name=$value"
    continue
  fi
  changes+=("$config")
  # min.insync.replicas comes later, and must fit a new replication factor.
  if [[ $name == default.replication.factor && -n $value && $config != "$name=$value" ]]; then
    defaults=""
  fi
done
((${#changes[@]} == 0)) || exec millrace-controller configs set "${changes[@]}"
