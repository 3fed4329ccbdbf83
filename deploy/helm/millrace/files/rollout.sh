# shellcheck shell=bash
# Replaces the pods of StatefulSets one at a time. Usage: hold|roll UPGRADE_ID STATEFULSET...
#
# A cold start needs podManagementPolicy Parallel, because no controller is ready without a
# majority. With that policy, Kubernetes updates a pod even if one with a lower ordinal is down. So
# `hold` sets the update strategy to OnDelete before Helm changes anything, and `roll` evicts the
# outdated pods and restores the strategy. The chart must not render the strategy.
set -euo pipefail
trap 'exit 143' TERM

action=$1
upgrade_id=$2
sets=("${@:3}")
account=/var/run/secrets/kubernetes.io/serviceaccount
host=$KUBERNETES_SERVICE_HOST
if [[ $host == *:* ]]; then host="[$host]"; fi
sets_path=apis/apps/v1/namespaces/$NAMESPACE/statefulsets
pods_path=api/v1/namespaces/$NAMESPACE/pods
annotation=millrace/held-by
last_report=""
has_replaced=false

report() {
  if [[ $1 != "$last_report" ]]; then echo "$1"; fi
  last_report=$1
}

# request METHOD PATH [BODY]: sets `object`, which is empty if it does not exist. Fails if the
# request should be repeated later, and exits if that would not help.
request() {
  local type=json
  local code
  if [[ $1 == PATCH ]]; then type=merge-patch+json; fi
  object=$(curl --silent --show-error --noproxy '*' --max-time 30 --cacert "$account/ca.crt" \
    --header @- --header "Content-Type: application/$type" --write-out '%{http_code}' \
    --request "$1" ${3:+--data "$3"} "https://$host:$KUBERNETES_SERVICE_PORT/$2?pretty=true" \
    < <(echo "Authorization: Bearer $(<"$account/token")")) || return 1
  code=${object: -3}
  case $code in
  2??) ;;
  404) object="" ;;
  *)
    report "$1 $2 failed with $code: $(field 1 message)"
    [[ $code == 403 || $code == 409 || $code == 429 || $code == 5?? ]] || exit 1
    return 1
    ;;
  esac
}

# field DEPTH NAME [AFTER...]: prints the first such field of `object` after those texts. The image
# has no JSON parser, but the API server prints one field per line and indents it by its depth.
field() {
  local text=$object
  local key
  local marker
  local skipped
  printf -v key '\n%*s"%s": ' $(($1 * 2)) "" "$2"
  for marker in "${@:3}" "$key"; do
    [[ $text == *"$marker"* ]] || return 0
    skipped=${text%%"$marker"*}$marker
    text=${text:${#skipped}}
  done
  text=${text%%$'\n'*}
  text=${text%,}
  echo "${text//[\"\\]/}"
}

hold() {
  local set
  for set in "${sets[@]}"; do
    request GET "$sets_path/$set" || return 1
    # An operator who chose OnDelete replaces the pods.
    if [[ $(field 3 type '"updateStrategy": {') == OnDelete && -z $(field 3 $annotation) ]]; then
      continue
    fi
    request PATCH "$sets_path/$set" '{
      "metadata": {"annotations": {"'$annotation'": "'"$upgrade_id"'"}},
      "spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}' || return 1
  done
}

# inspect_set NAME: adds the StatefulSet and its pods to the variables of `roll`.
inspect_set() {
  local revision=""
  local replicas
  local ordinal
  request GET "$sets_path/$1" || return 1
  [[ -n $object ]] || return 0
  if [[ $(field 2 observedGeneration) != "$(field 2 generation)" ]]; then
    report "waiting for Kubernetes to observe the change of $1"
    return 1
  fi
  # A later upgrade takes the StatefulSet over by changing the annotation.
  if [[ $(field 3 $annotation) == "$upgrade_id" ]]; then
    held+=("$1")
    versions[$1]=$(field 2 resourceVersion)
    revision=$(field 2 updateRevision)
  fi
  replicas=$(field 2 replicas)
  # This count includes minReadySeconds.
  if [[ $(field 2 availableReplicas) != "$replicas" ]]; then is_available=false; fi
  for ((ordinal = replicas; ordinal >= 1; ordinal--)); do
    inspect_pod "$1-$ordinal" "$revision" || return 1
  done
}

# inspect_pod NAME REVISION: without a revision, the pod is not to be replaced.
inspect_pod() {
  local is_ready=true
  local container
  request GET "$pods_path/$1" || return 1
  if [[ -z $object || -n $(field 2 deletionTimestamp) ]]; then
    down+=("$1")
    is_replacing=true
    return
  fi
  if [[ $(field 4 status '"type": "Ready"') != True ]]; then
    down+=("$1")
    is_ready=false
  fi
  if [[ -z $2 || $(field 3 controller-revision-hash) == "$2" ]]; then
    $is_ready || is_replacing=true
    return
  fi
  versions[$1]=$(field 2 resourceVersion)
  outdated+=("$1")
  if $is_ready; then return 0; fi
  # The server's container is named after the component. Others may have been injected.
  container=$(field 3 app.kubernetes.io/component)
  if [[ $(field 4 started '"containerStatuses": [' "\"name\": \"$container\"") == true ]]; then
    outdated_unready+=("$1")
  else
    outdated_stopped+=("$1")
  fi
}

# replace POD delete|evict: has no effect if the pod has changed since it was inspected.
replace() {
  local options='{"preconditions": {"resourceVersion": "'${versions[$1]}'"}}'
  if [[ $2 == delete ]]; then
    request DELETE "$pods_path/$1" "$options" || return 1
  else
    request POST "$pods_path/$1/eviction" '{"apiVersion": "policy/v1", "kind": "Eviction",
      "metadata": {"name": "'"$1"'"}, "deleteOptions": '"$options"'}' || return 1
  fi
  has_replaced=true
  report "replacing $1"
}

release() {
  local set
  for set in "${held[@]}"; do
    request PATCH "$sets_path/$set" '{"spec": {"updateStrategy": null}, "metadata": {
      "resourceVersion": "'"${versions[$set]}"'", "annotations": {"'$annotation'": null}}}' || return 1
    report "$set is up to date"
  done
}

# Takes one step, and succeeds when none is left.
roll() {
  local -A versions=()
  local held=()
  local down=()
  local outdated=()
  local outdated_unready=()
  local outdated_stopped=()
  local is_available=true
  local is_replacing=false
  local set
  for set in "${sets[@]}"; do inspect_set "$set" || return 1; done

  if ((${#held[@]} == 0)); then
    report "this upgrade holds no StatefulSet"
    return 0
  elif ((${#outdated[@]} == 0)) && { ((${#down[@]} == 0)) || ! $has_replaced; }; then
    release && return 0
  elif ((${#outdated_stopped[@]} > 0)); then
    # It serves nothing, and this upgrade may be what repairs it.
    replace "${outdated_stopped[0]}" delete
  elif ((${#outdated_unready[@]} > 0)) && ! $is_replacing; then
    # A broker that is not ready may still lead partitions, so these go one at a time.
    replace "${outdated_unready[0]}" delete
  elif ((${#down[@]} > 0)); then
    report "waiting for ${down[*]} to be ready"
  elif ! $is_available; then
    report "waiting for all pods to be available"
  elif [[ " $SETS_WITHOUT_EVICTION " == *" ${outdated[0]%-*} "* ]]; then
    replace "${outdated[0]}" delete
  else
    # The disruption budget keeps a node drain from taking another pod at the same moment.
    replace "${outdated[0]}" evict
  fi
  return 1
}

until "$action"; do sleep "${POLL_SECONDS:-2}"; done
