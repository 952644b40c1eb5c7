# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Kills unibusctl at a chosen call to a node, for the scenarios that source this file.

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

# killed_at 'NODE VERB COUNT' ARGUMENT...: runs unibusctl as Alice, and kills it at that call.
killed_at() {
	local code=0
	echo "$1" >"$work/fatal/at"
	: >"$work/fatal/calls"
	laptop alice env PATH="$work/fatal:$bin:/usr/bin:/bin" TMPDIR="$work" unibusctl "${@:2}" >"$work/said" 2>&1 || code=$?
	[[ $code == 137 ]] || fail "not killed at $1: exit code $code: $(<"$work/said")"
}
