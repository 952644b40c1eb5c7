# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Keeps empty machines, on which a person can try the manual. fleet.sh sources this file.

# shellcheck source=/dev/null
source "$repo/test/fleet/offsite.sh"

# reboot_if_asked: nspawn ends with 133 when its system reboots.
reboot_if_asked() {
	local n code
	for n in "${!pids[@]}"; do
		! kill -0 "${pids[$n]}" 2>/dev/null || continue
		code=0
		wait "${pids[$n]}" || code=$?
		unset "pids[$n]"
		[[ $code != 133 ]] || boot "$n"
	done
}

scenario() {
	own_login alice
	own_login bob
	other_site
	hold_machines
}

hold_machines() {
	local verb='' n
	mkfifo "$work/power"
	{
		declare -p repo bin id work api nats began rclone
		declare -f laptop operator on own_login firewall install_rclone within refuses step fail healthy started
	} >>"$work/functions"
	cat <<-END
		The machines are 10.77.0.1, 10.77.0.2 and 10.77.0.3. alice and bob each have their own login there, with sudo.
		  source $work/functions
		  laptop alice unibusctl --help     # runs in $work/alice/cluster
		  laptop bob ssh bob@10.77.0.1 id   # with $work/bob/.ssh/config
		  on 1 'sudo systemctl status'      # as the provider's console
		  firewall 1 'tcp dport 4250 drop'  # without a rule: as it was
		  install_rclone 1 2 3              # $work/rclone.conf leads to another site, offsite:
		  echo off 3 >$work/power     # also: on 3; new 3 or new 4 (an empty machine); end
	END
	until [[ $verb == end ]]; do
		reboot_if_asked
		read -r -t 1 verb n || continue
		[[ $verb =~ ^(on|off|new)$ && $n == [1-4] ]] || continue
		[[ -z ${pids[$n]:-} ]] || power_off "$n"
		case $verb in
		on) boot "$n" ;;
		new) anew "$n" ;;
		esac
	done <>"$work/power"
}
