package migratecmd

import (
	"context"
	"net/netip"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/proxy"
)

// ProxyCommand returns the "proxy" command, which runs a local proxy that adds TLS and a login to plain NATS
// connections.
func ProxyCommand(a *cmdutil.App) *cli.Command {
	var listener proxy.Listener
	var login proxy.Login
	var options proxy.Options
	var listen, clientNames cmdutil.WholeValues
	var check bool
	return &cli.Command{
		Name: "proxy", Usage: "connect applications that can't use TLS or log in",
		Description: "Forwards plain NATS connections to one account in the cluster, adding TLS and one user's credentials. Run\n" +
			"the proxy next to your application, and point the application at the proxy's port.\n\n" +
			"Anyone who can reach the proxy's port gets that user's access, whatever password they send.\n\n" +
			"Provide the login with --credential or --token-file. Your own profile is never used. The files are read\n" +
			"again for each connection, so you can replace them without a restart. For a guide, see\n" +
			"`unibusctl help sidecar`.\n\n" +
			"   unibusctl proxy --account shop --credential orders.credential --replicas 3\n" +
			"   unibusctl proxy --account shop --token-file orders.token --nats-url tls://n1:4250 --ca client-ca.crt\n" +
			"   unibusctl proxy --check",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "application `ACCOUNT` to connect to", Action: cmdutil.ParseInto(&login.Account, bus.ParseAppAccount),
			},
			&cli.StringFlag{
				Name: "credential", TakesFile: true, Usage: "log in with the machine user credential in `FILE`", Destination: &login.CredentialFile,
			},
			&cli.StringFlag{
				Name: "token-file", TakesFile: true, Destination: &login.TokenFile,
				Usage: "log in with the login token or workload identity token in `FILE`; requires --nats-url and --ca",
			},
			&cli.StringFlag{
				Name: "replicas", Usage: "use `3` replicas whenever an application asks for a stream with one",
				Action: cmdutil.ParseInto(&options.RaisesReplicas, parseProxyReplicas),
			},
			&cmdutil.RepeatableFlag{
				Name: "listen", Value: &listen, Usage: "listen on `ADDRESS:PORT`; may be repeated (default " + proxy.DefaultAddress + ")",
			},
			&cli.BoolFlag{
				Name:        "no-advertise",
				Usage:       "don't advertise an address to clients, for example if they connect through a tunnel",
				Destination: &options.NoAdvertise,
			},
			&cli.IntFlag{
				Name: "ping-max", Value: proxy.DefaultPingMax, Destination: &options.PingMax,
				Usage: "disconnect a subscriber after `N` missed pings, sent 20 seconds apart",
			},
			&cli.BoolFlag{
				Name: "allow-remote", Usage: "accept connections from other hosts without a client certificate", Destination: &listener.AllowRemote,
			},
			&cli.StringFlag{
				Name: "tls-cert", TakesFile: true, Usage: "require TLS, using the server certificate in `FILE`", Destination: &listener.CertFile,
			},
			&cli.StringFlag{Name: "tls-key", TakesFile: true, Usage: "private key `FILE` for --tls-cert", Destination: &listener.KeyFile},
			&cli.StringFlag{
				Name: "client-ca", TakesFile: true, Usage: "require client certificates signed by the CA in `FILE`", Destination: &listener.ClientCA,
			},
			&cmdutil.RepeatableFlag{
				Name: "client-name", Value: &clientNames,
				Usage: "accept client certificates for `NAME`: a common name, full subject, DNS name, email address or URI (repeat)",
			},
			&cli.BoolFlag{
				Name: "check", Usage: "test that the proxy running at --listen can log in; exit with code 0 if it works, and 1 otherwise", Destination: &check,
			},
		},
		Action: func(c *cli.Context) (err error) {
			if listener.Addresses, err = parseProxyAddresses(listen); err != nil {
				return clierr.Usagef("--listen: %v", err)
			}
			if check {
				return runProxyCheck(c.Context, a, listener.Addresses[0])
			}

			if options.PingMax < 1 {
				return clierr.Usagef("--ping-max must be at least 1")
			}
			listener.ClientNames = proxy.ParseClientNames(clientNames)
			if err := listener.Validate(); err != nil {
				return clierr.Usagef("%v", err)
			}

			// Take the nodes' URLs and CA only from a flag or a UNIBUS_ variable. Next to an application, NATS_URL
			// points to the proxy itself.
			if isSetForUnibus(a, "nats-url") {
				login.URLs = nodes.SplitURLs(a.Settings.NATSURL)
			}
			if isSetForUnibus(a, "ca") {
				login.CA = a.Settings.CA
			}
			if err := checkProxyLogin(c, login); err != nil {
				return err
			}

			return runProxy(c.Context, a, listener, login, options)
		},
	}
}

func parseProxyReplicas(text string) (raises bool, err error) {
	if text != strconv.Itoa(proxy.RaisedReplicas) {
		return false, clierr.Usagef("--replicas only accepts 3. Omit the flag to keep the replica counts that applications ask for")
	}
	return true, nil
}

// parseProxyAddresses parses the values of --listen. If there are none, it returns the default address.
func parseProxyAddresses(texts []string) (addresses []netip.AddrPort, err error) {
	if len(texts) == 0 {
		texts = []string{proxy.DefaultAddress}
	}
	for _, text := range texts {
		address, err := proxy.ParseAddress(text)
		if err != nil {
			return nil, err
		}
		addresses = append(addresses, address)
	}
	return addresses, nil
}

// isSetForUnibus reports whether a setting comes from a flag or a UNIBUS_ environment variable. Other sources don't
// count: next to an application, NATS_URL points to the proxy itself.
func isSetForUnibus(a *cmdutil.App, name string) bool {
	from := a.SettingSource(name)
	return strings.HasPrefix(from, "flag ") || strings.HasPrefix(from, "env UNIBUS_")
}

// checkProxyLogin returns a usage error unless the flags give the proxy an account and exactly one login of its own.
func checkProxyLogin(c *cli.Context, login proxy.Login) error {
	for _, name := range []string{"profile", "identity", "direct", "ops-seed"} {
		if c.IsSet(name) {
			return clierr.Usagef("the proxy doesn't accept --%s, because every client would get that identity's access: use --credential or --token-file", name)
		}
	}

	lacksCluster := len(login.URLs) == 0 || login.CA == ""
	switch {
	case login.CredentialFile == "" && login.TokenFile == "":
		return &clierr.UsageError{
			Problem: "the proxy never uses your profile: give it --credential FILE or --token-file FILE",
			Next:    "unibusctl credential create HANDLE --account ACCOUNT --out FILE",
		}
	case login.CredentialFile != "" && login.TokenFile != "":
		return clierr.Usagef("a proxy logs in as one user: give either --credential or --token-file")
	case login.Account == "":
		return clierr.MissingError("--account")
	case login.TokenFile != "" && lacksCluster:
		return &clierr.UsageError{
			Problem: "a token doesn't include the cluster's address or CA: add --nats-url and --ca",
			Next:    "to see the values in your profile, run: unibusctl env",
		}
	}
	return nil
}

// runProxy starts the proxy, prints the URL at which applications can connect, and serves them until ctx is canceled.
func runProxy(ctx context.Context, a *cmdutil.App, listener proxy.Listener, login proxy.Login, options proxy.Options) error {
	p, err := proxy.Listen(ctx, listener, login, options, &a.Console)
	if err != nil {
		return err
	}
	// Serve the applications even if nobody reads stdout.
	_ = a.PrintResult(map[string]any{"url": p.URL(), "app_account": login.Account}, "%s", p.URL())
	p.Serve(ctx)
	return nil
}

// runProxyCheck tests the proxy that is running at address, and prints the result. Every failure has exit code 1,
// because that is the only failure code that Docker accepts from a health check.
func runProxyCheck(ctx context.Context, a *cmdutil.App, address netip.AddrPort) error {
	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	health, err := proxy.Check(ctx, address)
	switch {
	case err != nil:
		return bus.E(bus.Invalid, "the proxy at %s does not work: %w", address, err) // Invalid gives exit code 1
	case health.Account == "":
		return a.PrintResult(health, "The proxy reaches %s. It demands TLS, so its login was not tried.", health.Node)
	}
	return a.PrintResult(health, "The proxy leads to account %s, through %s.", health.Account, health.Node)
}
