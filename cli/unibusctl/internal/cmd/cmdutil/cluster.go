package cmdutil

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// InventoryFlag returns the flag of a command that passes its value to FindCluster.
func InventoryFlag(to *string) *cli.StringFlag {
	return &cli.StringFlag{
		Name: "inventory", TakesFile: true, EnvVars: []string{"UNIBUS_INVENTORY"}, Destination: to,
		Usage: "inventory `FILE` that lists the nodes (default nodes.env); if there is none in this directory, your profile's is used",
	}
}

// TargetSettings returns the settings that lead to a cluster.
func (a *App) TargetSettings() target.Settings {
	source := a.SettingSource("profile")
	return target.Settings{
		Profile: a.Settings.Profile, IsProfileNamed: source == "flag --profile" || source == "env UNIBUS_PROFILE", Reach: a.Endpoints(),
	}
}

// FindCluster calls target.Resolve. The heading of plans, the hints and the settings are about that cluster from then on.
func (a *App) FindCluster(r target.Request) (*target.Cluster, error) {
	c, err := target.Resolve(&a.Console, a.TargetSettings(), r)
	if err != nil {
		return nil, err
	}
	a.Cluster = c
	a.InventoryPath = ""
	if c.LocalDir == "" && r.Scope != target.NewDirectory { // an installation keeps its own note
		a.InventoryPath = c.Inventory
	}
	a.Heading = ""
	if c.Parsed != nil {
		a.Heading = c.Parsed.Heading()
	}
	switch profile := a.Settings.Profile.Name; {
	case !c.IsProfileForeign:
	case term.Exists(c.Reach(c.Parsed).OpsSeed):
		a.Infof("Note: this command uses the cluster in %s. Your selected profile %s is for another cluster.", c.Inventory, profile)
		a.replaceProfile(c.Reach(c.Parsed))
	default: // the profile may lead to the same cluster through a tunnel
		a.Infof("Note: inventory file %s doesn't list any of the addresses in your selected profile %s. This command uses the profile's "+
			"settings, because there are no cluster keys next to the inventory.",
			c.Inventory, profile)
	}
	return c, nil
}

// replaceProfile takes from reach what no flag or variable has set.
func (a *App) replaceProfile(reach nodes.Reach) {
	replace := func(name string, setting *string, value string) {
		if source := a.SettingSource(name); source == "default" || strings.HasPrefix(source, "profile ") {
			*setting = value
		}
	}
	replace("ca", &a.Settings.CA, reach.CA)
	replace("ops-seed", &a.Settings.OpsSeed, reach.OpsSeed)
	replace("nats-url", &a.Settings.NATSURL, strings.Join(reach.NATS, ","))
	replace("api-url", &a.Settings.APIURL, strings.Join(reach.API, ","))
	a.Settings.Profile = client.Profile{} // or it would learn the addresses of this cluster
}

// settingsHeading returns the heading of a command that reads no inventory.
func (a *App) settingsHeading() string {
	s := a.TargetSettings()
	isOnlyNATS := a.Settings.Direct || a.SettingSource("api-url") == "default"
	if isOnlyNATS && !slices.Equal(s.Reach.NATS, s.Profile.NATSURLs) {
		s.Reach.API = nil
	}
	return s.Heading()
}
