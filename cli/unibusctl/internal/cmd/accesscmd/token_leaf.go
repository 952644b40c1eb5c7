package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/siteconf"
)

// checkLeafUsage validates the arguments and flags of "token create --leaf".
func (o tokenCreateOptions) checkLeafUsage() error {
	switch {
	case !o.token.Leaf: // "token create" also gets here with --mqtt alone
		return clierr.Usagef("--mqtt requires --leaf")
	case o.user == "":
		return clierr.Usagef("--leaf needs a username for the leaf node: token create MACHINE --leaf")
	case o.user == protocol.HubDomain:
		return clierr.Usagef("a leaf node cannot be called %s, because that name is the cluster's JetStream domain", protocol.HubDomain)
	case o.machine.change.Rights != nil && o.machine.change.Rights.Mode != bus.AccountFull:
		return clierr.Usagef("nats-server can't enforce limited rights on a leaf node. To restrict a less trusted leaf node, give it an " +
			"account of its own")
	case o.out == "" || o.out == "-":
		return clierr.Usagef("--leaf needs --out DIR, a new directory for the leaf node's configuration")
	case localfile.Exists(o.out):
		return bus.E(bus.Conflict, "the --out path %s already exists, and won't be overwritten because it may hold another token", o.out).
			WithHint("choose another path for --out, or move the existing one out of the way")
	}
	return o.token.Validate()
}

// runLeafTokenCreate creates a login token for a leaf node, and writes the leaf node's configuration to the directory
// o.out. It first adds the machine user if needed. If the configuration can't be written, the token is revoked again.
func runLeafTokenCreate(ctx context.Context, a *cmdutil.App, o tokenCreateOptions) error {
	// The text is the hint that is shown if an interrupt leaves the outcome unknown.
	return a.RunWithInterruptGrace(ctx, "unibusctl token list shows whether the token was created",
		func(ctx context.Context, b cmdutil.Backend) (err error) {
			c, err := readCaller(ctx, a, b)
			if err != nil {
				return err
			}
			if c.actsAsOwnerOf(o.token.Account) { // fail before a service is added
				return leafNeedsAdminError()
			}

			site := siteconf.Site{HasMQTT: o.hasMQTT}
			if site.Cluster, err = readLeafSettings(ctx, b, o.token.Account); err != nil {
				return err
			}
			if site.CA, err = siteconf.ReadCA(site.Cluster, a.Settings.CA); err != nil {
				return err
			}

			if o.machine.username != "" {
				if err := addTokenMachine(ctx, a, b, o.machine); err != nil {
					return err
				}
			}
			if site.Token, err = createToken(ctx, a, b, o); err != nil {
				return err
			}

			if err := site.Write(o.out); err != nil {
				return withdrawLostToken(ctx, b, site.Token.ID, err)
			}
			return reportSite(a, site, o.out)
		})
}

func leafNeedsAdminError() error {
	return bus.E(bus.Forbidden, "only an admin may create a token for a leaf node")
}

// readLeafSettings returns the cluster's settings for leaf nodes in an account. It fails if the account doesn't allow
// them.
func readLeafSettings(ctx context.Context, b cmdutil.Backend, account bus.AppAccount) (bus.LeafSettings, error) {
	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{Account: account})
	switch {
	case err != nil:
		return bus.LeafSettings{}, err
	case len(list.Accounts) == 0 || !list.Accounts[0].Declared: // only leftover grants still name it
		return bus.LeafSettings{}, bus.E(bus.NotFound, "there is no account %s", account).WithHint("unibusctl account list")
	case list.Accounts[0].Leaves == nil:
		return bus.LeafSettings{}, bus.E(bus.Conflict, "account %s does not allow leaf nodes", account).
			WithHint("ask an operator to run: unibusctl account set %s --leaves", account)
	}
	return *list.Accounts[0].Leaves, nil
}

// reportSite tells the user that a leaf node's configuration was written to dir, and how to use it.
func reportSite(a *cmdutil.App, site siteconf.Site, dir string) error {
	token := site.Token.LoginTokenInfo
	a.WarnAlways("the leaf node can read and delete every stream of account %s", token.Account)
	if a.JSON {
		return a.Print(map[string]any{"token": token, "dir": dir}, nil)
	}

	a.Infof("Created token %s of %s for a leaf node, %s.", token.ID, token.Handle, describeTokenExpiry(token))
	a.Infof("Copy directory %s to the leaf node's host, and run this inside it: nats-server -c %s", dir, siteconf.MainFile)
	a.Infof("If the leaf node is already running, replace only link.conf and ca.crt, then restart it.")
	a.Infof("To keep messages while the link is down, the site needs nats-server 2.15 or later. See: unibusctl help site-streams")
	if site.IsOnLoopback() {
		a.Infof("The cluster is only reachable from this host. To let other hosts connect: unibusctl local up --host NAME")
	}
	return nil
}
