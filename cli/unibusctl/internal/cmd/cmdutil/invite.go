package cmdutil

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

// FormatJoinCommand returns the join command for an invited user. It includes --nats-url only if join could not derive it.
func FormatJoinCommand(a *App, token, pin string) string {
	line := bus.Command("unibusctl join %s %s --ca-pin %s", a.Settings.APIURL, token, pin)
	if a.Settings.CA == bus.SystemCA {
		line = bus.Command("unibusctl join %s %s --ca %s", a.Settings.APIURL, token, bus.SystemCA)
	}
	if id, err := a.Signer(); err == nil && !a.Settings.Direct { // the invite reaches the user out of band, so no server can forge the admin's key
		line += " --admin " + id.Key().NKey()
	}
	if a.Settings.NATSURL != nodes.DeriveNATSURLs(a.Settings.APIURL) && a.SettingSource("nats-url") != "default" {
		line += bus.Command(" --nats-url %s", nodes.WithoutUserinfo(a.Settings.NATSURL))
	}
	return line
}

// CAPin returns the SHA-256 fingerprint, in hex, of the CA that an invited user's join command will fetch from the API. During
// a CA rotation the local CA file holds two certificates, so CAPin asks a node which one is in use.
func CAPin(ctx context.Context, a *App) (string, error) {
	file := a.Settings.CA
	if file == "" {
		return "", MissingCAError()
	}
	if file == bus.SystemCA {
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
		if h.CA != nil {
			return join.Fingerprint(h.CA), nil
		}
	}
	return "", bus.E(bus.Unavailable, "file %s contains %d CAs, and no node confirmed which CA the cluster uses: %s",
		file, len(certs), health[0].Error).
		WithHint("unibusctl cluster status")
}

func DescribeHosts(r bus.InviteReuse) string {
	if r.MaxUses == 1 {
		return "1 host named " + r.Handles
	}
	return fmt.Sprintf("up to %d hosts named %s", r.MaxUses, r.Handles)
}

func DescribeInvite(i bus.InviteInfo) string {
	s := string(i.Role)
	if i.Reusable != nil {
		s = DescribeHosts(*i.Reusable)
	}
	if i.Handle != "" {
		s += " " + string(i.Handle)
	}
	if i.Access != 0 {
		s += fmt.Sprintf(" for %s", time.Duration(i.Access)*time.Second)
	}
	if i.Until != nil {
		s += " until " + term.FormatTime(i.Until)
	}
	return s
}
