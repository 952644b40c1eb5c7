# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# cluster apply is killed in each of its phases, and the same command finishes. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/operators.sh"

scenario() {
	local phase number=1
	install_cluster
	make_fatal_ssh
	# The second place and reload are those that bring the share.
	for phase in 'n2 lock_take 1' 'n2 receive 1' 'n1 applied_save 1' 'n2 place 1' 'n1 reload 1' 'n1 place 2' 'n3 reload 2'; do
		number=$((number + 1))
		append alice "ACCOUNT_$number=\"a$number disk=1MB memory=1MB\"" "SHARE_$number=\"from=shop to=a$number subjects=orders.>\""
		killed_at "$phase"
		finishes "add account a$number"
		all_have_loaded "to=a$number"
		step "killed at $phase, and finished"
	done

	# Once this setting is on the disks, nothing there shows that it needs a restart.
	echo 'max_subscriptions: 60000' >"$work/alice/cluster/nats.conf"
	killed_at 'n1 restart 1'
	finishes 'max_subscriptions to 60000'
	all_have_loaded '"max_subscriptions": 60000'
	step "killed during a restart, and finished"
}

# make_fatal_ssh: makes an ssh that kills the unibusctl which has started it, at the call that $work/fatal/at names. That call goes on.
make_fatal_ssh() {
	mkdir "$work/fatal"
	cat >"$work/fatal/ssh" <<-END
		#!/bin/bash
		[[ \$* == *'sh -s'* ]] || exec $work/path/ssh "\$@"
		script=\$(cat)
		read -r node verb count <$work/fatal/at
		if grep -q "^main '\$node' '\$verb'" <<<"\$script"; then
			echo >>$work/fatal/calls
			[[ \$(wc -l <$work/fatal/calls) != "\$count" ]] || kill -KILL \$PPID
		fi
		exec $work/path/ssh "\$@" <<<"\$script"
	END
	chmod +x "$work/fatal/ssh"
}

killed_at() {
	local code=0
	echo "$1" >"$work/fatal/at"
	: >"$work/fatal/calls"
	laptop alice env PATH="$work/fatal:$bin:/usr/bin:/bin" TMPDIR="$work" unibusctl cluster apply --yes >"$work/said" 2>&1 || code=$?
	[[ $code == 137 ]] || fail "not killed at $1: exit code $code: $(<"$work/said")"
}

finishes() {
	ends 0 alice cluster apply --yes
	said 'is locked'
	unsaid Drift
	ends 0 alice cluster apply --check
	ends 0 alice audit list --access --json --limit 200
	said "$1"
}
