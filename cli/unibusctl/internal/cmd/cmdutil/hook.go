package cmdutil

import (
	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// BearerHeaderPrefix is the start of the HTTP header that carries a webhook's secret.
const BearerHeaderPrefix = "Authorization: Bearer "

// HookURLAndCurl returns a webhook's URL, which contains its secret, and a curl command that sends the secret in the
// given header instead. With several nodes the command tries each in turn, because the first may be down. A hook can
// also be a read token, which reads the room instead of posting. Its URL never contains the secret.
func HookURLAndCurl(a *App, created bus.HookCreated, header string) (url, curl string) {
	var urls []string
	path := "/hooks"
	secretSuffix := "/" + created.Secret
	curlArgs := bus.Command(" -H %s -d %s ", header, "it works") // "it works" is the message to post
	if created.Hook.Reads {                                      // a read token
		path = "/read"
		secretSuffix = ""
		curlArgs = bus.Command(" -H %s ", header)
	}

	for _, node := range a.Endpoints().API {
		urls = append(urls, node+path)
	}

	switch ca := a.Settings.CA; {
	case userfile.IsInlineCA(ca): // the certificate itself is configured, so there is no file to name
		curlArgs = " --cacert CA-FILE" + curlArgs
	case ca != "" && ca != protocol.SystemCA:
		curlArgs = bus.Command(" --cacert %s", ca) + curlArgs
	}

	// For example: curl -fsS --retry 5 --retry-connrefused --cacert ca.crt -H HEADER -d 'it works' https://HOST/hooks
	if len(urls) == 1 {
		curl = "curl -fsS --retry 5 --retry-connrefused" + curlArgs + bus.Command("%s", urls[0])
	} else {
		curl = bus.Command("for url in %s; do ", urls) + "curl -fsS --connect-timeout 3 --retry 3" + curlArgs + "$url && break; done"
	}
	return urls[0] + secretSuffix, curl
}

// PrintExposedHooks prints the webhooks through which a user can still post after losing access, and the command that revokes
// them. With --json it prints nothing, because the JSON output of the change includes them.
func PrintExposedHooks(a *App, c bus.Change) {
	if a.JSON || len(c.Hooks) == 0 {
		return
	}

	canStillPost := false
	for _, hook := range c.Hooks {
		renew := bus.Command("unibusctl hook renew %s %s", hook.Room, hook.Name)
		if hook.Reads { // a read token, which stops working when a user who knows it loses access
			_ = a.PrintWrapped("WARNING: hook %s reads room %s no more, because the user knows its secret: %s", hook.Name, hook.Room, renew)
			continue
		}
		if hook.SeenOnlyOld {
			_ = a.PrintWrapped("WARNING: the user knows an old secret of hook %s of room %s, which stops working by %s", hook.Name, hook.Room,
				wording.FormatTime(record.OldSecretEnd(hook)))
			continue
		}
		canStillPost = true
		_ = a.PrintWrapped("WARNING: the user knows the secret of hook %s of room %s: %s", hook.Name, hook.Room, renew)
	}

	if !canStillPost {
		return
	}
	_ = a.PrintWrapped("After a renewal, the old secret works for up to an hour. To end a hook at once, run unibusctl hook revoke")
}
