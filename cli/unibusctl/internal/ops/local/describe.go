package local

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Description is the content of cluster.json: everything that an application needs to use the cluster. All paths are
// absolute.
type Description struct {
	Name          string            `json:"name"`
	NATSURLs      []string          `json:"nats_urls"`
	APIURLs       []string          `json:"api_urls"`
	CA            string            `json:"ca"`
	AdminIdentity string            `json:"admin_identity"`
	OpsSeed       string            `json:"ops_seed"`
	SysSeed       string            `json:"sys_seed"`
	Nodes         []nodeDescription `json:"nodes"` // the nodes on this host
}

type nodeDescription struct {
	Name                string          `json:"name"`
	Dir                 string          `json:"dir"`
	NATSURL             string          `json:"nats_url"`
	APIURL              string          `json:"api_url"`
	MonitorURL          string          `json:"monitor_url"`
	MembershipAdminURL  string          `json:"membership_admin_url"`
	AuthcalloutAdminURL string          `json:"authcallout_admin_url"`
	PIDs                map[Service]int `json:"pids"` // 0: not running
}

func loopbackURL(scheme string, port int) string {
	return scheme + "://" + net.JoinHostPort(Loopback, strconv.Itoa(port))
}

// Describe returns the cluster's addresses and key files, and the details of each local node.
func (c *Cluster) Describe() Description {
	endpoints := nodes.Reach{}.ForInventory(c.Inventory)
	d := Description{
		Name: c.Inventory.Cluster, NATSURLs: endpoints.NATS, APIURLs: endpoints.API,
		CA: c.caFile(), AdminIdentity: c.AdminSeedFile(), OpsSeed: c.SeedFile("ops"), SysSeed: c.SeedFile("sys"),
	}

	for _, n := range c.LocalNodes() {
		pids := map[Service]int{}
		for _, s := range Services() {
			pids[s] = 0
			if c.IsRunning(n.Name, s) {
				pids[s] = c.state.Processes[ProcessKey(n.Name, s)].PID
			}
		}

		d.Nodes = append(d.Nodes, nodeDescription{
			Name: n.Name, Dir: c.Path(n.Name), NATSURL: n.NATSURL(), APIURL: n.APIURL(), PIDs: pids,
			MonitorURL:          loopbackURL("http", n.Ports.Monitor),
			MembershipAdminURL:  loopbackURL("http", n.Ports.MembershipAdmin),
			AuthcalloutAdminURL: loopbackURL("http", n.Ports.AuthcalloutAdmin),
		})
	}
	return d
}

// writeDescription writes the cluster's addresses and paths to cluster.json, and to the file env, which a shell can
// source.
func (c *Cluster) writeDescription() error {
	if c.Inventory == nil {
		return nil
	}

	d := c.Describe()
	if err := c.writeJSON("cluster.json", d); err != nil {
		return err
	}

	var env []byte
	for _, variable := range [][2]string{
		{"UNIBUS_API_URL", strings.Join(d.APIURLs, ",")},
		{"UNIBUS_CA", d.CA},
		{"UNIBUS_IDENTITY", d.AdminIdentity},
		{"UNIBUS_INVENTORY", c.Inventory.Path},
		{"UNIBUS_LOCAL", c.Dir},
		{"UNIBUS_NATS_URL", strings.Join(d.NATSURLs, ",")},
		{"UNIBUS_OPS_SEED", d.OpsSeed},
	} {
		// Put each value in single quotes for the shell.
		env = fmt.Appendf(env, "export %s='%s'\n", variable[0], strings.ReplaceAll(variable[1], "'", `'\''`))
	}
	return c.writeFile("env", env)
}
