# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# The image, by the commands of docs/operate/containers.md. podman gets a store and a network
# namespace of its own, so that it changes nothing on this machine.

# on_host COMMAND: runs a command line of the machine that has podman, in the release's directory.
on_host() {
	nsenter --net="/run/netns/ue$$" env -i -C "$release" PATH="$work/unibusctl-$plain-linux-$arch:/usr/sbin:/usr/bin" HOME="$work/host" \
		XDG_CONFIG_HOME="$work/host/.config" \
		CONTAINERS_CONF="$work/containers.conf" CONTAINERS_STORAGE_CONF="$work/storage.conf" bash -ec "$1" </dev/null
}
in_trial() { on_host "podman exec unibus $1"; }

start_podman() {
	# These settings also work inside another container, where crun and higher limits are refused.
	cat >"$work/containers.conf" <<-END
		[containers]
		default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
		log_driver = "k8s-file"
		[engine]
		runtime = "runc"
		cgroup_manager = "cgroupfs"
		events_logger = "none"
		tmp_dir = "$work/podman/tmp"
		[network]
		network_config_dir = "$work/podman/net"
	END
	printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work"/podman/{root,run} >"$work/storage.conf"
	mkdir "$work/host"
	ip netns add "ue$$"
	at_exit "ip netns del ue$$"
	ip -n "ue$$" link set lo up
	at_exit "on_host 'podman rm --all --force --time 0'; umount ${work@Q}/podman/root/overlay"
}

try_image() {
	check_image_file
	if ((EUID != 0)) || ! command -v podman >/dev/null || ! command -v runc >/dev/null; then
		echo "SKIP elsewhere: running the image needs root, podman and runc"
		return
	fi
	local image=localhost/unibus:$plain run
	run=$(documented operate/containers.md 'podman run -d')
	start_podman
	tar -C "$work" -xf "$release/unibusctl-$plain-linux-$arch.tar.gz"
	start_clock
	quietly on_host "$(documented operate/containers.md 'podman load')"
	quietly on_host "$run"
	within 120 on_host 'podman logs unibus 2>&1 | (tee /dev/stderr | grep -c "The cluster is up")'
	first_message in_trial on_host
	print_clock 'from the image'

	within 20 runs_unprivileged
	quietly on_host 'podman stop unibus; podman inspect --format "status {{.State.ExitCode}}" unibus'
	said 'status 0'
	replace_trial "$run"
	quietly on_host 'podman kill unibus; podman wait unibus'
	replace_trial "$run"
	echo "a new container on the same volume has the users and messages, after a stop and after a kill"

	run_ci_job
	run_pods "$image"
	quietly on_host 'podman rm --force --time 0 unibus'
}

# podman shows ? as the user of a process that it does not find on the host, such as one that has just ended.
runs_unprivileged() {
	local processes
	processes=$(on_host 'podman top unibus huser pid ppid state args') || return
	echo "$processes"
	[[ $(awk 'NR > 1 { print $1 }' <<<"$processes" | sort -u) == 65532 ]]
}

replace_trial() {
	quietly on_host "podman rm unibus; $1"
	within 120 in_trial 'unibusctl local status'
	within 60 on_host 'unibusctl history ops'
	said 'hi all'
}

# The clients share the network of the host, where the trial has its published ports.
run_ci_job() {
	local job
	job=$(documented operate/containers.md 'podman run --rm --secret')
	job=${job//n1/127.0.0.1} job=${job/--rm/--rm --network host}
	quietly on_host "cd ~/.config/unibus/bob
		$(documented operate/containers.md 'podman secret create unibus-key')
		$(documented operate/containers.md 'podman secret create unibus-ca')
		$job"
	quietly in_trial 'unibusctl history ops'
	said 'build passed'

	job=${job/UNIBUS_CA=\/run\/secrets\/unibus-ca/UNIBUS_CA=system}
	refuses certificate on_host "$job"
	quietly on_host "${job/--secret unibus-ca/--secret unibus-ca,target=/etc/ssl/certs/company.crt}"
	echo "a CI job publishes with podman's secrets, and with the system's CAs"
}

# mount_secret MODE [GROUP]: lays out bob's profile as the kubelet does a Secret, and prints the directory. The files
# belong to root and are reached through two links. An fsGroup becomes their group, which may then read them.
mount_secret() {
	local dir file version=..2026_01_01_00_00_00.1
	dir=$(mktemp -d -p "$work")
	mkdir -m 755 "$dir/$version"
	ln -s "$version" "$dir/..data"
	for file in "$work"/host/.config/unibus/bob/*; do
		install -m "$1" -g "${2:-0}" "$file" "$dir/$version/"
		[[ -z ${2:-} ]] || chmod g+r "$dir/$version/${file##*/}"
		ln -s "..data/${file##*/}" "$dir/"
	done
	chmod 1777 "$dir"
	echo "$dir"
}

# pod IMAGE SECRET PATH [FLAGS]: publishes from a container with the restrictions of the guide's pod.
pod() {
	on_host "podman run --rm --network host --read-only --read-only-tmpfs=false --cap-drop all --security-opt no-new-privileges ${4:-} \
		-v $2:$3:ro -e UNIBUS_PROFILE=$3 $1 pub ops 'deploy begins'"
}

run_pods() {
	local at=/etc/unibus-profile
	quietly pod "$1" "$(mount_secret 400 65532)" "$at"
	! grep -iE 'warning|read-only' "$work/said" || fail "a read-only profile causes a warning"
	quietly pod "$1" "$(mount_secret 400 2000)" "$at" '--user 1000:3000 --group-add 2000 --passwd=false'
	quietly pod "$1" "$(mount_secret 400 2000)" "$at" '--user 0:0 --group-add 2000'
	quietly pod "$1" "$(mount_secret 644)" /run/secrets/unibus
	refuses 'defaultMode: 0400' pod "$1" "$(mount_secret 644)" "$at"
	refuses 'defaultMode: 0400' pod "$1" "$(mount_secret 644 65532)" "$at"
	refuses 'permission denied' pod "$1" "$(mount_secret 400)" "$at"
	quietly in_trial 'unibusctl history ops'
	[[ $(grep -c 'deploy begins' "$work/said") == 4 ]] || fail "four pods have published: $(<"$work/said")"
	echo "pods publish with a Secret that is mounted as Kubernetes does, and a key that all can read is refused"
}

# check_image_file: each architecture of the release must have an image with the programs of its archive, their
# licences and public CAs. Built again from these programs, the file must be the same.
check_image_file() {
	local file=$release/unibus-$plain-image.tar dir=$work/image archive name index manifest program digest
	mkdir -p "$dir/layout"
	tar -xf "$file" -C "$dir/layout"
	index=$dir/layout/blobs/$(jq -r '.manifests[0].digest | sub(":"; "/")' "$dir/layout/index.json")
	for archive in "$release/unibus-$plain"-linux-*.tar.gz; do
		name=$(basename "$archive" .tar.gz)
		tar -xf "$archive" -C "$dir"
		manifest=$(jq -er --arg arch "${name##*-}" '.manifests[] | select(.platform.architecture == $arch).digest' "$index") ||
			fail "there is no image for $name"
		digest=$(jq -r '.layers[0].digest' "$dir/layout/blobs/${manifest/://}")
		mkdir "$dir/root"
		tar -xf "$dir/layout/blobs/${digest/://}" -C "$dir/root"
		for program in bin/unibusctl sbin/unibus-{membership,authcallout} lib/unibus/nats-server; do
			quietly cmp "$dir/root/usr/$program" "$dir/$name/bin/${program##*/}"
		done
		covers "$dir/root/usr/share/doc/unibus/copyright" "$dir/root"
		openssl crl2pkcs7 -nocrl -certfile "$dir/root/etc/ssl/certs/ca-certificates.crt" | quietly openssl pkcs7 -print_certs -noout
		said 'ISRG Root X1'
		rm -rf "$dir/root"
	done
	digest=$(umask 077 && SOURCE_DATE_EPOCH=$(stat -c %Y "$dir/layout/index.json") \
		deploy/package/image.sh "$dir/again.tar" "$version" "$dir"/unibus-*/bin)
	cmp -s "$file" "$dir/again.tar" || fail "a second build gives $digest, not ${index##*/}"
	echo "a second build of the image for $(jq -r '[.manifests[].platform.architecture] | join(" and ")' "$index") gives $digest again"
}
