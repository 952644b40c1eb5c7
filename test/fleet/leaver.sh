# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Alice removes the operator Bob under load, by docs/operate/team.md. Then the cluster is lost and recovered with the new keys.
# A remote site takes part in both. fleet.sh sources this file.

for part in operators safe offsite fatal site; do
	# shellcheck source=/dev/null
	source "$repo/test/fleet/$part.sh"
done

# step_of_manual CODE ARGUMENT...: runs and counts one of Alice's commands.
step_of_manual() {
	echo "${*:2}" >>"$work/commands"
	ends "$1" alice "${@:2}"
}

three_operators() {
	other_site
	install_rclone 1 2 3
	install_cluster --backup-place offsite:unibus --backup-secret "$work/rclone.conf"
	alice monitoring config --yes
	alice room create log --durable
	start_site
	with_file bob use "$safe/first.age" --handle bob
	with_file carol use "$safe/first.age" --handle carol
	cp -a "$work/alice/cluster/monitoring" "$work/bob/"
	bob --direct token create spare --account shop --out spare.token
	step "three operators, an application and a site"
}

# The application connects anew for each message, and so needs working logins and certificates throughout.
start_traffic() {
	# shellcheck disable=SC2016 # the inner shell expands them
	laptop alice sh -c 'echo $$ >"$0" && exec unibusctl check --room log --duration 2h --rate 10 --max-gap 2h --json' "$work/check.pid" \
		>"$work/check.json" 2>"$work/check.err" &
	(
		number=0
		until [[ -e $work/stop ]]; do
			number=$((number + 1))
			! in_shop pub --jetstream orders.new "order $number" || echo "order $number" >>"$work/acknowledged"
			at_site pub --jetstream sales.store7.till "sale $number" || true
			sleep 2
		done
		echo "$number" >"$work/stopped"
	) >"$work/traffic.log" 2>&1 &
	within 20 test -s "$work/acknowledged"
}

stop_traffic() {
	local field lost
	touch "$work/stop"
	kill -INT "$(<"$work/check.pid")"
	within 20 test -s "$work/stopped"
	within 20 grep -q '"status": "ok"' "$work/check.json"
	for field in lost duplicated reordered; do [[ $(checked $field 0) == 3 ]] || fail "$field in a durable room: $(<"$work/check.json")"; done
	lost=$(comm -23 <(sort "$work/acknowledged") <(contents in_shop ORDERS | sort))
	[[ -z $lost ]] || fail "acknowledged messages are lost: $lost"
	step "none lost: $(wc -l <"$work/acknowledged") of $(<"$work/stopped") orders acknowledged, and $(jq .stored "$work/check.json") room messages"
}

# The first run is killed while a node installs the last stage, when the cluster directory no longer shows a rotation.
replace_keys() {
	local n
	for n in 1 2 3; do as_root "$n" 'userdel -f bob' 2>/dev/null; done
	step_of_manual 0 user revoke bob --yes
	ends 2 alice config rotate all
	make_fatal_ssh
	killed_at 'n2 place 3' config rotate all --yes
	laptop alice unibusctl status >"$work/said" 2>&1 || true # the exit code depends on how far the change got
	said 'run it again: unibusctl config rotate all --yes'
	step_of_manual 0 config rotate all --yes
	said '[1/1] Stage retire' 'recovery create' 'backup now' 'token revoke'
	read -ra advised < <(grep -o 'token revoke [0-9a-f]*' "$work/said")
	ends 0 alice "${advised[@]}" --yes
	step "all keys are replaced, after a killed run"
}

replace_authorities() {
	local new=$work/alice/cluster/pki/client-ca.crt who
	step_of_manual 0 pki rotate-ca --authority cluster --yes
	ends 2 alice pki rotate-ca --authority client --clients-ready --yes
	step_of_manual 3 pki rotate-ca --authority client --yes
	said 'store7 (linked)' '--clients-ready'
	for who in "$work/ca.crt" "$work/store7/ca.crt"; do cp "$new" "$who.new" && mv "$who.new" "$who"; done
	kill -HUP "$(<"$work/store7/pid")"
	step_of_manual 0 pki rotate-ca --authority client --clients-ready --yes
	cp "$new" "$work/ca.crt.new" && mv "$work/ca.crt.new" "$work/ca.crt"
	step "both CAs are replaced"
}

replace_the_rest() {
	step_of_manual 0 backup key --out secrets/backup-2.key
	other_site 8081 second-password
	cp "$work/rclone.conf" "$work/alice/cluster/secrets/offsite/"
	edit alice "s/^BACKUP_RECIPIENTS=.*/BACKUP_RECIPIENTS=$(<"$work/alice/cluster/secrets/backup-2.key.pub")/"
	step_of_manual 0 cluster apply --yes
	step_of_manual 0 monitoring config --new-secret --yes
	echo 'seven other words that Bob never saw' >"$safe/passphrase"
	step_of_manual 0 recovery create --out "$safe/second.age" --passphrase-file "$safe/passphrase" --yes
	step_of_manual 0 backup now
	within 30 ends 0 alice status
	unsaid 'has not finished'
	unsaid outdated
	(($(wc -l <"$work/commands") <= 10)) || fail "too many commands: $(<"$work/commands")"
	step "Bob is removed with $(wc -l <"$work/commands") commands"
}

bob_is_out() {
	local key n newest
	refuses revoked bob --ca "$work/ca.crt" whoami
	for key in "$work"/bob/cluster/secrets/{ops,sys,authcallout-*,membership-*}.nk; do
		refuses 'Authorization Violation' laptop bob nats --server "$nats" --tlsca "$work/ca.crt" --nkey "$key" pub check hello
	done
	refuses 'Authorization Violation' laptop bob nats --server "$nats" --tlsca "$work/ca.crt" --token "$(<"$work/bob/cluster/spare.token")" pub check hello
	for key in "$work"/bob/cluster/{secrets/{*.nk,route.pass},pki/*-ca.crt}; do
		for n in 1 2 3; do
			! grep -rqF --exclude-dir='.*' -- "$(grep -v '^-' "$key" | tail -n 2 | head -n 1)" "$work/n$n/root/etc/unibus" || fail "n$n still has $key"
		done
	done
	refuses 'certificate' laptop bob nats --server "$nats" --tlsca pki/client-ca.crt --token "$(<"$work/billing.token")" pub check hello
	newest=$(find "$work/offsite" -name '*.backup' -printf '%T@ %p\n' | sort -n | tail -n 1 | cut -d' ' -f2)
	ends 0 alice backup verify "$newest" --age-identity secrets/backup-2.key
	! bob backup verify "$newest" --age-identity secrets/backup.key >/dev/null 2>&1 || fail "Bob can read the new backup"
	step "none of Bob's keys work"
}

carol_goes_on() {
	with_file carol use "$safe/second.age" --handle carol
	ends 0 carol cluster fetch --yes
	ends 0 carol account set shop --streams 30 --yes
	ends 0 carol status
	alice conn kick store7 --yes # an open link wouldn't show whether the site trusts the new CA
	site_works 2
	step "the other operator and the site still work"
}

# The site's mirror has prices that the backup lacks.
recover() {
	local n
	alice backup now
	for n in 3 4 5; do in_shop kv put prices tea "$n" >/dev/null; done
	site_works 6
	for n in 1 2 3; do power_off "$n"; done
	for n in 1 2 3; do anew "$n"; done
	rm -r "$work/alice"
	for n in 1 2 3; do comes_up "$n"; done
	install_rclone 1 2 3
	open_leaf_ports
	ends 0 alice recovery restore "$safe/second.age" root@10.77.0.1 root@10.77.0.2 deploy@10.77.0.3 --handle alice --revive-tokens all \
		--revoked none --old-cluster lost --passphrase-file "$safe/passphrase" --yes
	said "couldn't be asked about their streams: shop/store7"
	prints revoked alice user show bob
	within 100 status_says 'Mirror KV_prices at site store7 misses new messages'
	at_site kv del prices --force
	mirror_prices
	site_works 7
	within 60 status_says 'Site shop/store7: linked' 'backlog to cluster 0, to site 0$'
	step "the cluster is recovered with the new keys, and the site works again"
}

status_says() {
	local pattern
	alice status >"$work/said" 2>&1 || true
	for pattern; do grep -- "$pattern" "$work/said" || { cat "$work/said"; return 1; }; done
}

scenario() {
	three_operators
	start_traffic
	replace_keys
	replace_authorities
	replace_the_rest
	stop_traffic
	bob_is_out
	carol_goes_on
	recover
}
