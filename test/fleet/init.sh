# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Installs three clusters with cluster init: by the manual, with a kill in each phase, and from
# a written inventory. The operator does not reach the private network. fleet.sh sources this file.

logins=(root@10.77.0.1 n2 deploy@10.77.0.3) # n2 is an alias that only ssh knows

# prints WANTED COMMAND...: the command must succeed, and its output must contain WANTED.
prints() {
	local want=$1 out
	shift
	out=$("$@" 2>&1) || fail "$*: $out"
	grep -qF -- "$want" <<<"$out" || fail "said otherwise, not '$want': $out"
}

init() { laptop "$1" unibusctl cluster init "${@:2}" "${answers[@]}"; }
sums() { find "$@" -type f -exec sha256sum {} + | sort; }

# nodes_state: prints what changes with a file or a process of a node.
nodes_state() {
	local n
	for n in 1 2 3; do
		sums "$work/n$n/root/etc/unibus"
		started "$n" 'unibus-nats unibus-authcallout unibus-membership'
	done
}

empty_machines() {
	local n
	for n in "$@"; do
		power_off "$n"
		anew "$n"
	done
	for n in "$@"; do comes_up "$n" || fail "n$n does not boot"; done
}

# occupy N PORT: lets the unit occupy-PORT.socket listen.
occupy() { on "$1" "systemd-run -q --unit occupy-$2 --socket-property ListenStream=127.0.0.1:$2 sleep infinity"; }

# cluster init reads these files only after it has logged in to the hosts, so test/cli can't try them.
oversized_files() {
	local capped=(laptop alice sh -c 'ulimit -v 2097152 && ulimit -t 5 && exec unibusctl cluster init "$@" --yes' sh "${logins[@]}")
	another_build "$work/huge-programs"
	truncate -s 3G "$work/huge" "$work/huge-programs/nats-server"
	chmod 600 "$work/huge"
	refuses 'too large' "${capped[@]}" --recovery-passphrase-file "$work/huge"
	refuses 'too large' "${capped[@]}" --recovery-recipients-file "$work/huge"
	refuses 'too large' "${capped[@]}" --recovery-passphrase-file "$work/passphrase" --bin "$work/huge-programs"
	rm -rf "$work/huge" "$work/huge-programs" "$work/alice"
	step "oversized files are rejected"
}

unfit_machines() {
	prints 'for clients 10.77.0.2, for nodes 10.88.0.2' init alice "${logins[@]}" --dry-run
	refuses 'needs --yes' laptop alice unibusctl cluster init "${logins[@]}" </dev/null
	refuses 'cannot ask for a passphrase' laptop alice unibusctl cluster init "${logins[@]}" --yes </dev/null
	refuses 'are the same machine' init alice n1 n2 root@10.77.0.1
	occupy 2 4250
	on 1 'mount -t tmpfs -o size=1G none /var/lib/unibus'
	refuses 'n1: it has 1.0 GiB for /var/lib/unibus, and needs 16.0 GiB; n2: another program listens on port 4250' init alice "${logins[@]}"
	on 1 'umount /var/lib/unibus'
	on 2 'systemctl stop occupy-4250.socket'
	ip -n "$id-sw" link set private-n3 nomaster
	prints 'for clients 10.77.0.2, for nodes 10.77.0.2' init alice "${logins[@]}" --dry-run
	ip -n "$id-sw" link set private-n3 master br1
	[[ -z $(sums "$work/alice") && ! -e $work/n1/root/etc/unibus ]] || fail "a refused installation has left files"
	step "unfit machines are refused, and nothing is written"
}

# The commands are those of install.md and connect.md, with these machines, and with flags for the questions.
by_the_manual() {
	local commands line
	mapfile -t commands < <(sed '/^## Keep the files$/q; s/^ *//' "$repo/docs/operate/install.md" |
		grep -hE '^(unibusctl|nats) ' - "$repo/docs/operate/connect.md")
	((${#commands[@]} == 5)) || fail "install.md and connect.md have ${#commands[@]} commands until a message is stored"
	occupy 1 8222 # as another nats-server would
	for line in "${commands[@]}"; do
		line=${line/root@bus1 root@bus2 root@bus3/${logins[*]} ${answers[*]}}
		line=${line/account add/account add --yes}
		laptop alice sh -c "${line//bus1/10.77.0.1}" </dev/null || fail "$line"
	done
	prints 'two apples' laptop alice nats --no-context -s tls://10.77.0.3:4250 --tlsca bus/pki/client-ca.crt \
		--token "$(<"$work/alice/cluster/billing.token")" kv get carts ann
	step "five commands, and a program has stored a message"
}

token_gives_no_access_back() {
	local again=(laptop alice unibusctl token create billing --account shop)
	prints 'URL: tls://10.77.0.1:4250,' "${again[@]}"
	refuses 'exists already' "${again[@]}" --allow-publish orders
	laptop alice unibusctl account revoke shop billing --yes &>/dev/null
	refuses 'account grant' "${again[@]}"
	refuses 'no server has the account' laptop alice unibusctl token create typo --account shpo
	refuses typo laptop alice unibusctl user show typo
	prints 'limited access' laptop alice unibusctl token create orders --account shop --allow-publish 'orders.>' --private-inbox
	prints 'orders.>' laptop alice unibusctl user show orders
	step "token create adds only a new machine"
}

fit_for_git() {
	local files
	laptop alice git init -q bus
	files=$(laptop alice git -C bus ls-files --others --exclude-standard | xargs)
	[[ $files == '.gitignore nodes.env nodes.env.formed nodes.env.seen' ]] || fail "Git would take: $files"
	laptop alice unibusctl recovery verify bus/recovery.age --passphrase-file "$work/passphrase" >/dev/null
	laptop alice unibusctl cluster apply --check >/dev/null
	step "Git gets no key, the recovery file has them, and the nodes match the files"
}

without_the_route_port() {
	local files=(--dir bus/pki --inventory bus/nodes.env) report
	! operator ip route get 10.88.0.1 &>/dev/null || fail "the operator reaches the private network"
	prints 10.88.0.1:6250 on 1 'ss -ltn'
	report=$(laptop alice unibusctl doctor --timeout 2m) || fail "$report"
	[[ $(grep -cE '^OK +n. +(route.tls|cert.route|listeners) ' <<<"$report") == 9 ]] || fail "doctor has left out checks: $report"
	prints 10.88.0.3:6250 laptop alice unibusctl pki status "${files[@]}" --live --nodes
	laptop alice unibusctl pki renew "${files[@]}" --all --node n3 --yes >/dev/null
	laptop alice unibusctl pki rotate-ca "${files[@]}" --authority cluster --stage trust --yes >/dev/null
	laptop alice unibusctl cluster rollout restart --from n3 --yes >/dev/null
	sed "s|$work/key|$work/wrong|" "$work/ssh_config" >"$work/no_login"
	refuses 'ssh has failed' laptop alice unibusctl doctor --timeout 2m --inventory bus/nodes.env --ssh-config "$work/no_login"
	prints 'skipped: the route port of n1' laptop alice unibusctl doctor --timeout 2m --ssh-config "$work/no_login"
	step "doctor, certificates and rollouts need no route port"
}

nothing_is_overwritten() {
	local before
	sed -i 's/^STORAGE_GB=.*/STORAGE_GB=17/' "$work/alice/cluster/bus/nodes.env"
	before=$(nodes_state && sums "$work/alice")
	prints 'Nothing was changed' init alice "${logins[@]}" --dir bus
	refuses 'exists already, and has the machines' init alice n1 n2 n4 --dir bus
	refuses 'of a cluster already' init alice "${logins[@]}" --dir other --skip-checks
	refuses 'of a cluster already' init alice n3 n1 n2 --dir other
	laptop bob cp "$work/alice/cluster/bus/nodes.env" .
	laptop bob unibusctl config init --dir secrets &>/dev/null
	refuses 'of a cluster already' init bob
	[[ $(nodes_state && sums "$work/alice") == "$before" ]] || fail "a second run has changed something"
	empty_machines 3
	refuses 'cluster replace n3' init alice --dir bus
	empty_machines 1 2
	refuses 'recovery restore' init alice --dir bus
	step "a second run changes nothing, and no cluster is overwritten"
}

# kill_when COMMAND...: runs carol's installation, and kills it with its children once the
# command succeeds. Her keys so far are added to keys.sums.
kill_when() {
	local run
	: >"$work/init.log"
	# shellcheck disable=SC2016 # for the inner shell
	laptop carol setsid sh -c 'echo $$ >"$0"; exec "$@"' "$work/init.pid" \
		unibusctl cluster init "${logins[@]}" "${offsite[@]}" "${answers[@]}" &>"$work/init.log" &
	run=$!
	until [[ -s $work/init.log ]] && "$@"; do
		kill -0 "$run" 2>/dev/null || fail "ended before $*: $(<"$work/init.log")"
		sleep 0.02
	done
	kill -KILL -- "-$(<"$work/init.pid")"
	! wait "$run" || fail "was not killed at $*"
	sums "$work/carol" -name '.unfinished-*' -prune -o \( -name '*.nk' -o -name '*.key' -o -name '*.age' \) >>"$work/keys.sums"
	step "killed at ${*//$work/}"
}

printed() { [[ $(<"$work/init.log") == *"$1"* ]]; }

# A node makes its store some time after the order to start, and cluster init refuses to go on if
# a store appears between its check of the machines and its lock.
wait_for_started_nodes() {
	local n
	for n in 1 2 3; do
		if on "$n" 'systemctl is-enabled -q unibus.target'; then
			within 20 compgen -G "$work/n$n/*/var/lib/unibus/jetstream/jetstream/*"
		fi
	done
}

killed_in_each_phase() {
	# shellcheck disable=SC2016 # for the nodes
	local offsite=(--backup-command 'cat >/var/lib/unibus-backup/copy-$UNIBUS_BACKUP_NAME')
	mkdir -p "$work/carol/.config/unibus/unibus"
	touch "$work/carol/.config/unibus/unibus/.profile.json.1" # of a kill that no test can time
	kill_when printed 'Checking the machines'
	kill_when printed '] Making keys'
	kill_when printed '] Writing the recovery file'
	kill_when test -d "$work/n2/root/var/lib/unibus-deploy/incoming/tree"
	kill_when test -e "$work/n2/root/var/lib/unibus-deploy/unfinished"
	kill_when printed '] Starting'
	on 1 'systemctl enable -q --now unibus.target' # as if only this one had got the order
	wait_for_started_nodes
	kill_when printed '] Making you the first admin'
	kill_when has_admin
	kill_when printed '] Testing'
	kill_when printed '] Making the first backup'
	prints 'is ready' init carol "${logins[@]}" "${offsite[@]}"
	sha256sum --quiet -c "$work/keys.sums" || fail "a key was replaced"
	[[ $(cd "$work/carol/.config/unibus" && echo */) == unibus/ ]] || fail "there is more than one profile"
	! compgen -G "$work/carol/cluster/.unfinished-*" || fail "files of the killed runs are left"
	compgen -G "$work/n?/*/var/lib/unibus-backup/copy-*" >/dev/null || fail "the command has got no backup"
	laptop carol unibusctl cluster apply --check >/dev/null
	laptop carol unibusctl status >/dev/null
	step "the installation has finished with its first keys"
}

has_admin() { printed '] Making you the first admin' && laptop carol unibusctl whoami &>/dev/null; }

# Alice has a profile of this name already, and has made the CAs beforehand.
from_a_written_inventory() {
	local before n
	empty_machines 1 2 3
	for n in 1 2 3; do firewall "$n" 'tcp dport 4222 accept'; done
	laptop alice mkdir second
	printf '%s\r\n' $'\xef\xbb\xbf# by hand' UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public NATS_PORT=4222 \
		'NODE_1="a ssh=n1 public=10.77.0.1"' 'NODE_2="b ssh=n2 public=10.77.0.2"' 'NODE_3="c ssh=n3 public=10.77.0.3"' \
		>"$work/alice/cluster/second/nodes.env"
	laptop alice unibusctl pki init --dir second/pki >/dev/null
	before=$(sums "$work/alice/cluster/second/pki" "$work/alice/.config/unibus/unibus")
	prints tls://10.77.0.3:4222 init alice --inventory second/nodes.env --handle alice --json
	sha256sum --quiet -c <<<"$before" || fail "a CA or the first profile was replaced"
	prints alice laptop alice unibusctl whoami
	prints BACKUP_RECIPIENTS laptop alice cat second/nodes.env
	step "a written inventory is installed, with backups"
}

scenario() {
	local answers=(--yes --recovery-passphrase-file "$work/passphrase")
	(umask 077 && echo 'a passphrase for this test' >"$work/passphrase")
	oversized_files
	unfit_machines
	by_the_manual
	token_gives_no_access_back
	fit_for_git
	without_the_route_port
	nothing_is_overwritten
	killed_in_each_phase
	from_a_written_inventory
}
