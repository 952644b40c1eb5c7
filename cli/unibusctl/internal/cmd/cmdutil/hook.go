package cmdutil

import (
	"unibus.internal/bus"
)

// BearerHeaderPrefix is the start of the HTTP header that carries a webhook's secret.
const BearerHeaderPrefix = "Authorization: Bearer "

// HookURLAndCurl returns a webhook's URL, which contains its secret, and a curl command that sends the secret in a header
// instead. With several nodes the command tries each in turn, because the first may be down. For a read token, the URL never
// contains the secret.
func HookURLAndCurl(a *App, made bus.HookCreated, header string) (url, curl string) {
	var urls []string
	path := "/hooks"
	secret := "/" + made.Secret
	request := bus.Command(" -H %s -d %s ", header, "it works")
	if made.Hook.Reads {
		path = "/read"
		secret = ""
		request = bus.Command(" -H %s ", header)
	}
	for _, node := range a.Endpoints().API {
		urls = append(urls, node+path)
	}
	switch ca := a.Settings.CA; {
	case bus.IsInlineCA(ca):
		request = " --cacert CA-FILE" + request
	case ca != "" && ca != bus.SystemCA:
		request = bus.Command(" --cacert %s", ca) + request
	}
	if len(urls) == 1 {
		curl = "curl -fsS --retry 5 --retry-connrefused" + request + bus.Command("%s", urls[0])
	} else {
		curl = bus.Command("for url in %s; do ", urls) + "curl -fsS --connect-timeout 3 --retry 3" + request + "$url && break; done"
	}
	return urls[0] + secret, curl
}

// PrintExposedHooks prints the webhooks through which a user can still post after losing access, and the command that revokes
// them. With --json it prints nothing, because the JSON output of the change includes them.
func PrintExposedHooks(a *App, c bus.Change) {
	if a.JSON || len(c.Hooks) == 0 {
		return
	}
	sends := false
	for _, h := range c.Hooks {
		renew := bus.Command("unibusctl hook renew %s %s", h.Room, h.Name)
		if h.Reads {
			_ = a.PrintWrapped("WARNING: hook %s reads room %s no more, because the user knows its secret: %s", h.Name, h.Room, renew)
			continue
		}
		sends = true
		_ = a.PrintWrapped("WARNING: the user knows the secret of hook %s of room %s: %s", h.Name, h.Room, renew)
	}
	if !sends {
		return
	}
	_ = a.PrintWrapped("An old secret works for another hour. unibusctl hook revoke ends a hook at once, and user revoke --hooks ends all whose secret the user knows")
}
