#!/bin/bash
# usage: place.sh PLACE store NAME BYTES | try NAME [OTHER] | list | fetch NAME
# Runs on a node without privileges, in a private directory with the secrets of the other site.
# It deletes nothing there. After a failure, the last line on stderr says why.
set -euo pipefail
shopt -s inherit_errexit
export LC_ALL=C

place=$1
shift
case $place in
/*) kind=directory prefix=$place/ ;;
*[:/]) kind=remote prefix=$place ;;
*) kind=remote prefix=$place/ ;;
esac

fail() {
	echo "$*" >&2
	exit 1
}

# A mistake must show at once, but a large transfer must survive a few errors.
retries=2
patient_retries=10
large_bytes=$((16 << 20))

# rclone would create a bucket whose name is mistyped, and fail with credentials that may not.
# Don't add --quiet, with which newer versions of rclone hide their final error.
run_rclone() {
	rclone --config rclone.conf --ask-password=false --s3-no-check-bucket \
		--retries 1 --low-level-retries "$retries" --contimeout 10s "$@" 2>.said && return
	# Its last message begins with the time, and may have several lines.
	fail "rclone: $(tr -s '\n\t' ' ' <.said | sed -E 's|.*[0-9/]{10} [0-9:]{8} ||' | cut -c 1-400)"
}

remote_check() {
	local features
	command -v rclone >/dev/null || fail "rclone is not installed"
	features=$(run_rclone backend features "$place")
	[[ $features != *'"IsLocal": true'* ]] || fail "$place is on this node's own disk: rclone.conf defines it as a local path"
}

# rclone can't rewind stdin, so it sends a single S3 request without a checksum and never retries it. With a cutoff of 0, it
# uploads in buffered parts, which get both. AWS requires the checksum in a bucket with Object Lock.
# The finished object's ETag must not be compared with those checksums, because KMS encryption changes it.
remote_write() {
	(($2 < large_bytes)) || retries=$patient_retries
	run_rclone rcat --s3-no-head --s3-upload-cutoff 0 --s3-use-multipart-etag=false --size "$2" "$prefix$1"
}

remote_size() { run_rclone lsf --files-only --format s "$prefix$1"; }
remote_read() { retries=$patient_retries run_rclone cat "$prefix$1"; }
remote_list() { run_rclone lsf --files-only --format sp --separator ' ' "$place"; }

directory_check() {
	local type
	# Entering the directory mounts a share that waits for its first use.
	type=$(cd "$place" 2>/dev/null && findmnt --noheadings --output FSTYPE --target . | tail -n 1) ||
		fail "$place is missing, or closed to the user $(id -un): is the share mounted?"
	case $type in
	nfs | nfs4 | cifs | smb3 | ceph | 9p | virtiofs | lustre | beegfs | gpfs | gfs2 | ocfs2 | fuse | fuse.*) ;;
	*) fail "$place is on this node's own disk or in its memory ($type): is the share mounted?" ;;
	esac
}

# The file gets its name when it is whole. The next copy of its node and kind reuses what an interruption has left.
directory_write() {
	local partial=$prefix.partial-$UID-${1#unibus-*-}
	umask 022 # it is encrypted, and the user's number differs between machines
	dd of="$partial" bs=1M conv=fsync status=none
	[[ $(stat -c %s "$partial") == "$2" ]] || fail "$place has got only a part of $1"
	mv -f "$partial" "$prefix$1"
}

directory_size() { stat -c %s "$prefix$1"; }
directory_read() { cat "$prefix$1"; }
directory_list() { find "$prefix" -maxdepth 1 -type f -printf '%s %f\n'; }

write_and_find() {
	local size
	"${kind}_write" "$1" "$2"
	size=$("${kind}_size" "$1" 2>&1) || fail "it was written, but cannot be read back: $size"
	[[ $size == "$2" ]] || fail "it was written, but $place has ${size:-none} of its $2 bytes"
}

write_and_compare() {
	local written stored
	written=$({ tee /dev/fd/3 | write_and_find "$@" >&2; } 3>&1 | sha256sum)
	stored=$("${kind}_read" "$1" | sha256sum)
	[[ $stored == "$written" ]] || fail "it was written, but $place returns other contents"
}

store() {
	case $PWD in
	*-now) write_and_compare "$@" ;; # systemd names the directory after the job, and backup now starts these
	*) write_and_find "$@" ;;
	esac
}

# try NAME [OTHER]: does all that backups and restores do. OTHER is the file that another node has written.
try() {
	local text="unibus has tried this place. You can delete this file." files
	write_and_compare "$1" $((${#text} + 1)) <<<"$text"
	files=$(list)
	[[ $files == *"$1"* ]] || fail "$place does not list a file that it has stored"
	[[ -z ${2:-} || $(fetch "$2" 2>/dev/null) == "$text" ]] ||
		fail "it cannot read what another node has written: $place must be the same place for all nodes"
}

list() { "${kind}_list"; }
fetch() { "${kind}_read" "$1"; }

"${kind}_check"
"$@"
