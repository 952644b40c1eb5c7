# shellcheck shell=bash
# shellcheck disable=SC2154 # fleet.sh has the variables
# Moves a server without accounts, TLS or logins by docs/programs/moving-an-application.md, and puts the
# unit of docs/programs/proxy.md in its place. The programs have no setting at all. fleet.sh sources this file.

as_ann() { on 1 "runuser -l ann -c $(printf %q "$1")"; }
proxy_has_logged() { on 1 'journalctl -u unibus-proxy@orders' | grep -F -- "$1" >/dev/null; }

scenario() {
	local root=$work/n1/root from='--from nats://127.0.0.1:4222'
	cp -L "$bin"/{unibusctl,unibus-authcallout,unibus-membership,nats-server,nats} "$root/usr/bin/"
	cp "$repo/deploy/systemd/unibus-proxy@.service" "$root/usr/lib/systemd/system/"
	on 1 'useradd -m ann && systemd-sysusers -' <"$repo/deploy/systemd/sysusers.d/unibus.conf" 2>/dev/null

	step "a plain server and its programs"
	on 1 'echo "jetstream: enabled" >/etc/old.conf && systemd-run -q -u old nats-server -c /etc/old.conf'
	within 20 on 1 'nats kv add carts && nats kv put carts ann apples'
	on 1 'systemd-run -q -u responder -E HOME=/root nats reply ping pong'
	within 20 responds
	local responder
	responder=$(started 1 responder)

	step "the move"
	as_ann "set -e
		unibusctl local up
		unibusctl migrate plan /etc/old.conf $from --out move
		unibusctl account import move/accounts.env
		unibusctl apply move/access.yaml --yes
		unibusctl migrate tokens move/access.yaml --out tokens
		unibusctl migrate copy app $from --yes
		unibusctl migrate copy app $from --final
		unibusctl migrate check app $from
		unibusctl credential create orders --account app --out orders.credential"
	refuses 'stop the nats-server' as_ann 'unibusctl proxy --account app --credential orders.credential'
	on 1 'systemctl stop old'

	step "the unit, by the guide"
	sed -n '/^install -d/,/^systemctl enable/{s/shop/app/;p}' "$repo/docs/programs/proxy.md" | on 1 'cd ~ann && sh -e'
	on 1 'unibusctl proxy --check'
	[[ $(on 1 'nats kv add carts >/dev/null && nats kv get carts ann --raw') == apples ]] || fail "the bucket has not moved"
	within 30 responds
	firewall 1 'tcp dport 4222 accept' # so that only the proxy's address keeps others out
	refuses 'Connection refused' on 2 ': </dev/tcp/10.77.0.1/4222'

	step "a new credential needs no restart, and the unit sees no other"
	as_ann 'unibusctl credential create orders --replace --yes --out orders.credential'
	within 30 proxy_has_logged 'revoked, expired or replaced'
	on 1 'install -m 640 -g unibus-proxy ~ann/orders.credential /etc/unibus/proxy/orders/ && mkdir /etc/unibus/proxy/other'
	within 30 responds
	# shellcheck disable=SC2016 # the machine expands it
	[[ $(on 1 'cd /proc/$(systemctl show -P MainPID unibus-proxy@orders) && ls root/etc/unibus/proxy') == orders ]] || fail "the unit sees other proxies"

	step "a crash and a clean stop"
	on 1 'systemctl kill -s KILL unibus-proxy@orders'
	within 30 responds
	[[ $(started 1 responder) == "$responder" ]] || fail "the responder was restarted"
	[[ $(on 1 'systemctl stop unibus-proxy@orders; systemctl show -P Result unibus-proxy@orders') == success ]] || fail "the stop has failed"
}

responds() { [[ $(on 1 'nats request ping hello --raw') == pong* ]]; }
