package cmdutil

import (
	"cmp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

// InventoryFlag returns the --inventory flag, for commands that pass its value to FindCluster.
func InventoryFlag(to *string) *cli.StringFlag {
	return &cli.StringFlag{
		Name: "inventory", TakesFile: true, EnvVars: []string{"UNIBUS_INVENTORY"}, Destination: to,
		Usage: "inventory `FILE` that lists the nodes (default nodes.env); if there is none in this directory, your profile's is used",
	}
}

// TargetSettings returns the settings that package target needs to work out which cluster a command acts on.
func (a *App) TargetSettings() target.Settings {
	source := a.SettingSource("profile")
	return target.Settings{
		Profile: a.Settings.Profile, IsProfileNamed: source == "flag --profile" || source == "env UNIBUS_PROFILE", Reach: a.Endpoints(),
	}
}

// FindCluster determines which cluster the command acts on, and stores it in a.Cluster. From then on, plan headings and
// hints refer to that cluster. If the selected profile is for a different cluster, FindCluster prints a note, and
// switches to the keys next to the inventory if there are any.
func (a *App) FindCluster(request target.Request) (*target.Cluster, error) {
	cluster, err := target.Resolve(&a.Console, a.TargetSettings(), request)
	if err != nil {
		return nil, err
	}

	a.Cluster = cluster
	a.InventoryPath = ""

	// InventoryPath is where unfinished changes are recorded. A local cluster records them itself, and a new directory
	// has none.
	if cluster.LocalDir == "" && request.Scope != target.NewDirectory {
		a.InventoryPath = cluster.Inventory
	}

	a.Heading = ""
	if cluster.Parsed != nil {
		a.Heading = cluster.Parsed.Heading()
	}

	switch profile := a.Settings.Profile.Name; {
	case !cluster.IsProfileForeign: // the profile isn't for another cluster
	case localfile.Exists(cluster.Reach(cluster.Parsed).OpsSeed):
		a.Infof("Note: this command uses the cluster in %s. Your selected profile %s is for another cluster.", cluster.Inventory, profile)
		if a.SettingSource("api-url") == "profile "+profile {
			// Without a profile for this cluster, suggest a placeholder, which fails instead of acting on the other one.
			a.inventoryProfile = cmp.Or(cluster.FindProfile(a.Getenv), "PROFILE")
		}
		a.replaceProfile(cluster.Reach(cluster.Parsed))
	default: // the profile may lead to the same cluster through a tunnel
		a.Infof("Note: inventory file %s doesn't list any of the addresses in your selected profile %s. This command uses the profile's "+
			"settings, because there are no cluster keys next to the inventory.",
			cluster.Inventory, profile)
	}
	return cluster, nil
}

// replaceProfile discards the selected profile, and takes the connection settings from reach instead. Settings that
// came from a flag or an environment variable are kept.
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

	// Otherwise the discarded profile would be updated with this cluster's addresses.
	a.Settings.Profile = client.Profile{}
}

// settingsHeading returns the heading that names the cluster above plans and prompts, for a command that reads no
// inventory. It is made from the profile and the URLs in use.
func (a *App) settingsHeading() string {
	settings := a.TargetSettings()
	isAPIIrrelevant := a.Settings.Direct || a.SettingSource("api-url") == "default"

	// If a flag or variable has pointed the NATS URLs away from the profile's, the API URLs may belong to another
	// cluster. Leave them out if they are unused (--direct) or merely the default.
	if isAPIIrrelevant && !slices.Equal(settings.Reach.NATS, settings.Profile.NATSURLs) {
		settings.Reach.API = nil
	}
	return settings.Heading()
}
