# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# The archive with all programs, used by people who have no root.

try_archive() {
	has_base || return 0
	local name=unibus-$plain-linux-$arch
	# shellcheck disable=SC2034 # as_user reads it
	local user_path=/tmp/$name/bin:
	boot archive
	start_clock
	quietly as_ann "tar -C /tmp -xf /srv/release/$name.tar.gz"
	quietly as_ann 'unibusctl local up'
	first_message as_ann as_bob
	print_clock 'from the archive'

	quietly as_bob 'nats --context unibus-bob rtt'
	quietly as_ann 'unibusctl local down && unibusctl local up && unibusctl history ops'
	said 'hi all'
	power_off
}
