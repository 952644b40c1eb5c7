# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Keeps empty machines, on which a person can try the manual. fleet.sh sources this file.

scenario() {
	local verb n
	mkfifo "$work/power"
	{
		declare -p repo bin id work api nats began
		declare -f laptop operator on within refuses step fail healthy started
	} >"$work/functions"
	cat <<-END
		The machines are root@10.77.0.1, root@10.77.0.2 and deploy@10.77.0.3.
		  source $work/functions
		  laptop alice unibusctl --help     # runs in $work/alice/cluster
		  on 1 'systemctl status'
		  echo off 3 >$work/power     # also: on 3; new 3 or new 4 (an empty machine); end
	END
	while read -r verb n && [[ $verb != end ]]; do
		[[ $verb =~ ^(on|off|new)$ && $n == [1-4] ]] || continue
		[[ -z ${pids[$n]:-} ]] || power_off "$n"
		case $verb in
		on) boot "$n" ;;
		new) anew "$n" ;;
		esac
	done <>"$work/power"
}
