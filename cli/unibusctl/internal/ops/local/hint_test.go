package local

import (
	"strings"
	"testing"
)

// Each command for a deployed node becomes a command that does the same in a local cluster, and a
// second pass changes nothing.
func TestRewriteHint(t *testing.T) {
	c := configuredCluster(t)
	c.programs = map[Service]string{Membership: "/opt/unibus-membership"}
	for _, tt := range []struct{ node, hint, want string }{
		{"n1", "unibusctl cluster refill n1 --stream ROOM_ops", "unibusctl cluster refill n1 --stream ROOM_ops"},
		{"n1", "df -h /var/lib/unibus; dmesg | tail, on n2", "df -h DIR/n2/state; dmesg | tail"},
		{"", "df -h /var/lib/unibus; systemctl restart unibus-nats, on n3", "df -h DIR/n3/state; unibusctl local restart n3 --dir DIR"},
		{"n2", "df -h /run, on n2", "df -h DIR"},
		{"n2", "systemctl status unibus-store unibus-nats, on n2", "unibusctl local status --dir DIR"},
		{"", "on n2: systemctl start unibus.target; then the same command", "unibusctl local up --dir DIR; then the same command"},
		{"n2", "journalctl -u unibus-membership, on the node; unibusctl deploy plan", "tail -n 50 DIR/n2/log/membership.log"},
		{"", "journalctl -u unibus-nats -u unibus-store, on n1", "tail -n 50 DIR/n1/log/nats.log DIR/n1/log/store.log"},
		{"n3", "lost: journalctl -u unibus-membership | grep lost", "lost: cat DIR/n3/log/membership.log | grep lost"},
		{
			"127.0.0.1:4250", "journalctl -u unibus-authcallout, on the node",
			"tail -n 50 DIR/n1/log/authcallout.log DIR/n2/log/authcallout.log DIR/n3/log/authcallout.log",
		},
		{"n2", "To find it, on the node: unibusctl config check --dir /etc/unibus", "To find it: unibusctl config check --dir DIR/n2/etc"},
		{"n1", "unibusctl pki renew --node n1 --dir pki --inventory nodes.env", "unibusctl local up --dir DIR"},
		{"n1", "unibusctl pki status --dir pki --inventory nodes.env --nodes", "unibusctl pki status --dir DIR/pki --inventory DIR/nodes.env"},
		{"", "Next: unibusctl cluster rollout upgrade", "Next: unibusctl local up --dir DIR"},
		{"", "Next: unibusctl cluster apply --programs", "Next: unibusctl local up --dir DIR"},
		{"", "unibusctl cluster apply", "unibusctl local up --dir DIR"},
		{"", "unibusctl cluster rollout finish", "unibusctl cluster rollout finish"},
		{
			"cluster", "nats --context unibus-ops stream info UNIBUS_AUDIT",
			"nats --server tls://127.0.0.1:4250,tls://127.0.0.1:4251,tls://127.0.0.1:4252 --tlsca DIR/pki/client-ca.crt " +
				"--nkey DIR/secrets/ops.nk stream info UNIBUS_AUDIT",
		},
		{
			"", "systemctl stop unibus-nats; mv /var/lib/unibus/jetstream /var/lib/unibus/jetstream.lost; systemctl start unibus-nats, on n2",
			"unibusctl local down --dir DIR; mv DIR/n2/state/jetstream DIR/n2/state/jetstream.lost; unibusctl local up --dir DIR",
		},
		{
			"n3", "runuser -u unibus-nats -- /usr/sbin/unibus-membership store put-back ROOM_ops",
			"/opt/unibus-membership store put-back --dir DIR/n3/state/jetstream ROOM_ops",
		},
	} {
		got := c.RewriteHint(tt.node, tt.hint)
		if short := strings.ReplaceAll(got, c.Dir, "DIR"); short != tt.want {
			t.Errorf("%s\n got: %s\nwant: %s", tt.hint, short, tt.want)
		}
		if again := c.RewriteHint(tt.node, got); again != got {
			t.Errorf("a second pass makes %s of %s", again, got)
		}
	}
}
