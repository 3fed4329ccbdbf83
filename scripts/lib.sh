# shellcheck shell=bash
# Sourced by the other scripts: installs missing tools, builds the programs and finds the millrace command.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
TOOLS=$ROOT/.tools
# An ordinary user's PATH often lacks the sbin directories.
export PATH="$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin"

fail() {
  printf '%s: %s\n' "${0##*/}" "$*" >&2
  exit 1
}

# --- Installing -------------------------------------------------------------------------------------------------------------

# try_apt_install PACKAGE...: Debian and Ubuntu only; as root, or through sudo if that needs no password.
try_apt_install() {
  local as_root=()
  command -v apt-get >/dev/null || return 1
  if ((EUID != 0)); then
    as_root=(sudo --non-interactive)
    "${as_root[@]}" true 2>/dev/null || return 1
  fi
  echo "installing $*"
  {
    "${as_root[@]}" apt-get update -qq &&
      "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
  } >/dev/null
}

apt_install() {
  try_apt_install "$@" || fail "please install $*. On Debian: sudo apt-get install $*"
}

# needs COMMAND PACKAGE: installs PACKAGE if COMMAND is absent.
needs() {
  command -v "$1" >/dev/null || apt_install "$2"
}

needs_rust() {
  command -v cargo >/dev/null || fail "needs a Rust toolchain: see https://rustup.rs"
  needs cc build-essential
}

# needs_rust_component SUBCOMMAND COMPONENT: installs COMPONENT if cargo lacks SUBCOMMAND.
needs_rust_component() {
  cargo "$1" --version >/dev/null 2>&1 || rustup component add "$2" || fail "please install $2"
}

# needs_cargo_tool NAME VERSION: installs it into .tools/ if it is absent. conda-forge's build takes seconds, and compiling it minutes.
needs_cargo_tool() {
  PATH=$PATH:$TOOLS/$1/bin
  command -v "$1" >/dev/null && return
  if command -v micromamba >/dev/null &&
    micromamba create --quiet --yes --prefix "$TOOLS/$1" --override-channels --channel conda-forge "$1=$2"; then
    return
  fi
  cargo install --locked --quiet --root "$TOOLS/$1" "$1@$2"
}

# needs_helm VERSION: installs it into .tools/helm, even if there is a helm on PATH: the checked-in manifests are this version's output.
# conda-forge's build takes seconds, and compiling it minutes.
needs_helm() {
  local prefix=$TOOLS/helm
  [[ -x $prefix/bin/helm && -f $prefix/pin && $(<"$prefix/pin") == "$1" ]] && return
  rm -rf "$prefix"
  if ! command -v micromamba >/dev/null ||
    ! micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "kubernetes-helm=$1"; then
    needs go golang-go
    echo "compiling helm $1: this takes several minutes"
    CGO_ENABLED=0 GOBIN=$prefix/bin go install "helm.sh/helm/v${1%%.*}/cmd/helm@v$1" || fail "could not install helm $1"
  fi
  echo "$1" >"$prefix/pin"
}

# needs_seaweedfs VERSION: installs this S3 server into .tools/seaweedfs, from conda-forge. Without micromamba its tests are skipped.
needs_seaweedfs() {
  local prefix=$TOOLS/seaweedfs
  [[ -x $prefix/bin/weed && -f $prefix/pin && $(<"$prefix/pin") == "$1" ]] && return
  if ! command -v micromamba >/dev/null; then
    echo "not installing SeaweedFS: that needs micromamba" >&2
    return
  fi
  rm -rf "$prefix"
  micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "seaweedfs=$1" ||
    fail "could not install SeaweedFS $1"
  echo "$1" >"$prefix/pin"
}

# build PROFILE PACKAGE...: builds their programs and sets bin, the directory that they are in. MILLRACE_PROFILE names another profile of
# Cargo.toml, MILLRACE_BIN a directory with programs that are built already.
build() {
  local profile=${MILLRACE_PROFILE:-$1} folder
  shift
  if [[ -n ${MILLRACE_BIN:-} ]]; then
    bin=$(realpath -e -- "$MILLRACE_BIN") || fail "MILLRACE_BIN names no directory"
    return
  fi
  needs_rust
  folder=$profile
  if [[ $profile == dev ]]; then folder=debug; fi
  bin=$(cd "$ROOT" && realpath -m -- "${CARGO_TARGET_DIR:-target}/${CARGO_BUILD_TARGET:-}/$folder")
  [[ -x $bin/millrace ]] || echo "building $* with profile $profile: the first release build takes about 20 minutes on two cores, and 35 with LTO" >&2
  (cd "$ROOT" && cargo build --profile "$profile" --locked --bins "${@/#/--package=}")
}

# make_venv DIRECTORY: creates an empty Python environment with pip.
make_venv() {
  needs python3 python3
  python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || fail "needs Python 3.11 or newer as python3"
  if python3 -c 'import ensurepip' 2>/dev/null || try_apt_install python3-venv; then
    python3 -m venv --clear "$1"
    return
  fi
  # Debian packages ensurepip separately. Any user can download the wheel that it would install.
  python3 -m venv --clear --without-pip "$1"
  python3 -m pip --python "$1/bin/python" install --quiet pip 2>/dev/null || (
    cd "$1" && apt-get download -qq python3-pip-whl && dpkg-deb --extract python3-pip-whl_*.deb bootstrap &&
      wheel=$(echo bootstrap/usr/share/python-wheels/pip-*.whl) && bin/python "$wheel/pip" install --quiet --no-index "$wheel"
  ) || fail "please install pip. On Debian: sudo apt-get install python3-venv"
}

# python_of_tests: sets VENV to a Python that has what the tests import. It is made anew when the pins have changed; the copy inside says
# which ones it was made from.
python_of_tests() {
  local requirements=$ROOT/tests/requirements.txt
  VENV=$ROOT/tests/.venv
  needs python3 python3
  cmp -s "$requirements" "$VENV/requirements.txt" && return
  echo "installing Python packages into $VENV" >&2
  make_venv "$VENV"
  "$VENV/bin/pip" install --quiet -r "$requirements"
  cp "$requirements" "$VENV/requirements.txt"
}

# Each connection needs a file descriptor, and registered buffers are locked memory: raise both limits as far as this user may.
raise_limits() {
  ulimit -n "$(ulimit -Hn)" 2>/dev/null || true
  ulimit -l "$(ulimit -Hl)" 2>/dev/null || true
}

# --- Wrappers of `millrace dev` ---------------------------------------------------------------------------------------------

# The default belongs to the checkout, so that every script finds it from any working directory.
DATA_DEFAULT="$ROOT/.millrace"

asks_for_help() {
  local word
  for word in "$@"; do
    if [[ $word == --help || $word == -h ]]; then return 0; fi
  done
  return 1
}

# find_millrace DIRECTORY...: sets millrace to the path of that command. The directories may hold only the servers, as those of an older
# release do. Then it is the newest one built in this checkout, or the one on PATH, or else a new debug build.
find_millrace() {
  local directory candidate target=${CARGO_TARGET_DIR:-target}
  for directory in "$@"; do
    millrace=$directory/millrace
    if [[ -n $directory && -f $millrace && -x $millrace ]]; then return; fi
  done
  [[ $target == /* ]] || target=$ROOT/$target
  millrace=""
  for candidate in "$target"/*/millrace; do
    if [[ -f $candidate && -x $candidate && $candidate -nt $millrace ]]; then millrace=$candidate; fi
  done
  if [[ -n $millrace ]] || millrace=$(type -P millrace); then return; fi
  echo "no millrace command found: building one with profile dev" >&2
  needs_rust
  (cd "$ROOT" && cargo build --locked --package millrace --bin millrace)
  millrace=$target/debug/millrace
}

# exec_dev SUBCOMMAND ARGUMENT...: runs a subcommand of `millrace dev` on an existing cluster. It does not rebuild the cluster's programs.
exec_dev() {
  local data=$DATA_DEFAULT previous="" word bin=""
  for word in "$@"; do
    if [[ $previous == --data ]]; then data=$word; fi
    if [[ $word == --data=* ]]; then data=${word#--data=}; fi
    previous=$word
  done
  if [[ $data == \~/* && ! -e $data ]]; then data=$HOME/${data#*/}; fi
  [[ -f $data/cluster.env ]] || fail "no cluster in $data"
  # shellcheck source=/dev/null
  bin=$(source "$data/cluster.env" && echo "$bin")
  find_millrace "${MILLRACE_BIN:-}" "$bin"
  exec "$millrace" dev "$1" --data "$DATA_DEFAULT" "${@:2}"
}
