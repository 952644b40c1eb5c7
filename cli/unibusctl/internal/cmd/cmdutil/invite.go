package cmdutil

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/internal/wording"
)

// FormatJoinCommand returns the `unibusctl join` command line for an invited user. token is the invite, and pin is the
// CA's fingerprint. The command includes --nats-url only if join could not derive it from the API URL.
func FormatJoinCommand(a *App, token, pin string) string {
	line := bus.Command("unibusctl join %s %s --ca-pin %s", a.Settings.APIURL, token, pin)
	if a.Settings.CA == protocol.SystemCA {
		line = bus.Command("unibusctl join %s %s --ca %s", a.Settings.APIURL, token, protocol.SystemCA)
	}

	// Include the inviting admin's key, so that the new user can trust it. The invite reaches the user out of band, so
	// no server can forge that key.
	if id, err := a.Signer(); err == nil && !a.Settings.Direct {
		line += " --admin " + id.Key().NKey()
	}

	if a.Settings.NATSURL != nodes.DeriveNATSURLs(a.Settings.APIURL) && a.SettingSource("nats-url") != "default" {
		line += bus.Command(" --nats-url %s", nodes.WithoutUserinfo(a.Settings.NATSURL))
	}
	return line
}

// CAPin returns the SHA-256 fingerprint, in hex, of the CA that an invited user's join command will fetch from the API.
// During a CA rotation the local CA file holds two certificates, so CAPin asks a node which one is in use. It returns
// "" if the cluster uses the system's CAs.
func CAPin(ctx context.Context, a *App) (string, error) {
	file := a.Settings.CA
	if file == "" {
		return "", MissingCAError()
	}
	if file == protocol.SystemCA {
		return "", nil
	}

	certs, err := pki.ReadCerts(file)
	if err != nil {
		return "", bus.E(bus.Invalid, "%s %w", file, err)
	}
	if len(certs) == 1 {
		return join.Fingerprint(certs[0]), nil
	}

	health, err := a.Endpoints().Health(ctx)
	if err != nil {
		return "", err
	}
	for _, h := range health {
		if h.CA != nil { // the CA that verified this node's certificate
			return join.Fingerprint(h.CA), nil
		}
	}
	return "", bus.E(bus.Unavailable, "file %s contains %d CAs, and no node confirmed which CA the cluster uses: %s",
		file, len(certs), health[0].Error).
		WithHint("unibusctl cluster status")
}

// DescribeHosts says how many hosts may join with a reusable invite, and what their usernames look like.
func DescribeHosts(r bus.InviteReuse) string {
	if r.MaxUses == 1 {
		return "1 host named " + r.Handles
	}
	return fmt.Sprintf("up to %d hosts named %s", r.MaxUses, r.Handles)
}

// DescribeInvite says who can join with an invite and for how long, such as "member bob for 24h0m0s".
func DescribeInvite(invite bus.InviteInfo) string {
	text := string(invite.Role)
	if invite.Reusable != nil { // a reusable invite is for several hosts, so describe those instead
		text = DescribeHosts(*invite.Reusable)
	}
	if invite.Handle != "" {
		text += " " + string(invite.Handle)
	}
	if invite.Access != 0 { // seconds
		text += fmt.Sprintf(" for %s", time.Duration(invite.Access)*time.Second)
	}
	if invite.Until != nil {
		text += " until " + wording.FormatTime(invite.Until)
	}
	return text
}
