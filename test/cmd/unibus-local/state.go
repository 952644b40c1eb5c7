package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

const nodeCount = 3

// localCluster is the cluster in one run directory.
type localCluster struct {
	layout       *cluster.Layout
	portsFromEnv bool // the environment names its ports; otherwise it keeps them
	state        state
	out, errw    io.Writer
}

// state has everything that is needed to stop the cluster. It is kept in
// DIR/processes.json, and written at every start and stop, so that down also finds the
// processes of an interrupted up.
type state struct {
	Ports     []cluster.Ports         `json:"ports"`
	Processes map[string]*process     `json:"processes"`          // by "n1/nats"
	Halted    []string                `json:"halted,omitempty"`   // servers that were stopped by their own node
	Watchers  map[int]cluster.Process `json:"watchers,omitempty"` // by node: the background check of its store
}

// process is a started service, with the digest of the configuration and the binary
// with which it was started.
type process struct {
	cluster.Process
	Digest string `json:"digest"`
}

func openLocal(dir, bin string, ports []cluster.Ports, out, errw io.Writer) *localCluster {
	env := map[cluster.Service]map[string]string{
		cluster.NATS:        {"GOMEMLIMIT": "512MiB"},
		cluster.Authcallout: {"GOMEMLIMIT": "128MiB"},
		cluster.Membership: {
			"GOMEMLIMIT": "256MiB", "UNIBUS_STOP_SERVER": filepath.Join(bin, "unibus-local") + " server",
			"UNIBUS_RUN_DIR": dir,
		},
	}
	return &localCluster{
		layout: &cluster.Layout{Dir: dir, Bin: bin, Ports: ports, Env: env},
		out:    out, errw: errw,
	}
}

// portsFrom returns the fixed ports of a local cluster. If a test sets
// UNIBUS_PORT_BASE, it returns a block of free ports instead.
func portsFrom(getenv func(string) string) ([]cluster.Ports, error) {
	ports := make([]cluster.Ports, nodeCount)
	if base, err := strconv.Atoi(getenv("UNIBUS_PORT_BASE")); err == nil {
		for i := range ports {
			ports[i] = cluster.BlockPorts(i+1, base)
		}
		return ports, nil
	}
	offset, err := portOffset(getenv("UNIBUS_PORT_OFFSET"))
	if err != nil {
		return nil, err
	}
	for i := range ports {
		ports[i] = cluster.StandardPorts(i+1, offset)
	}
	return ports, nil
}

func processKey(i int, s cluster.Service) string { return fmt.Sprintf("n%d/%s", i, s) }

func (l *localCluster) isHalted(k string) bool { return slices.Contains(l.state.Halted, k) }

func (l *localCluster) file(name string) string { return filepath.Join(l.layout.Dir, name) }

// withLock runs work, unless another command is working on the same run directory.
func (l *localCluster) withLock(work func() error) error {
	if err := os.MkdirAll(l.layout.Dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(l.file("lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) != nil {
		return fmt.Errorf("another up or down works on %s: wait until it is done", l.layout.Dir)
	}
	if err := l.loadState(); err != nil {
		return err
	}
	return work()
}

func (l *localCluster) loadState() error {
	l.state = state{Processes: map[string]*process{}, Watchers: map[int]cluster.Process{}}
	b, err := os.ReadFile(l.file("processes.json"))
	// A machine that loses its power may leave the file without its content. Then no process
	// of the list runs any more.
	if errors.Is(err, fs.ErrNotExist) || err == nil && len(bytes.Trim(b, "\x00\n")) == 0 {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l.state)
	}
	if err != nil {
		return fmt.Errorf("%s, the list of started processes, cannot be read (%w): stop what still runs in its directory, then remove the file", l.file("processes.json"), err)
	}
	return nil
}

func (l *localCluster) saveState() error {
	return l.writeJSON("processes.json", l.state)
}

func (l *localCluster) writeJSON(name string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return cluster.WriteFile(l.file(name), append(b, '\n'), 0o600)
}

// runningProcess returns the running process of a service, or nil.
func (l *localCluster) runningProcess(i int, s cluster.Service) *process {
	if p := l.state.Processes[processKey(i, s)]; p != nil && p.Alive() {
		return p
	}
	return nil
}

// description is the content of cluster.json: everything that a program needs to use
// the cluster. All paths are absolute.
type description struct {
	Name          string            `json:"name"`
	NATSURLs      []string          `json:"nats_urls"`
	APIURLs       []string          `json:"api_urls"`
	CA            string            `json:"ca"`
	AdminIdentity string            `json:"admin_identity"`
	OpsSeed       string            `json:"ops_seed"`
	SysSeed       string            `json:"sys_seed"`
	Nodes         []nodeDescription `json:"nodes"`
}

type nodeDescription struct {
	Name                string                  `json:"name"`
	Dir                 string                  `json:"dir"`
	NATSURL             string                  `json:"nats_url"`
	APIURL              string                  `json:"api_url"`
	MonitorURL          string                  `json:"monitor_url"`
	MembershipAdminURL  string                  `json:"membership_admin_url"`
	AuthcalloutAdminURL string                  `json:"authcallout_admin_url"`
	PIDs                map[cluster.Service]int `json:"pids"` // 0: not running
}

// writeDescription writes cluster.json and env.
func (l *localCluster) writeDescription() error {
	y := l.layout
	d := description{
		Name: "unibus", CA: y.CA(), AdminIdentity: l.adminSeedPath(), OpsSeed: y.Seed("ops"), SysSeed: y.Seed("sys"),
	}
	for i := 1; i <= nodeCount; i++ {
		d.NATSURLs = append(d.NATSURLs, y.NATSURL(i))
		d.APIURLs = append(d.APIURLs, y.APIURL(i))
		n := nodeDescription{
			Name: y.Node(i), Dir: y.NodeDir(i), NATSURL: y.NATSURL(i), APIURL: y.APIURL(i), MonitorURL: y.MonitorURL(i),
			MembershipAdminURL:  y.AdminURL(i, cluster.Membership),
			AuthcalloutAdminURL: y.AdminURL(i, cluster.Authcallout),
			PIDs:                map[cluster.Service]int{},
		}
		for _, s := range cluster.Services() {
			n.PIDs[s] = 0
			if p := l.runningProcess(i, s); p != nil {
				n.PIDs[s] = p.PID
			}
		}
		d.Nodes = append(d.Nodes, n)
	}
	if err := l.writeJSON("cluster.json", d); err != nil {
		return err
	}
	return cluster.WriteFile(l.file("env"), l.envLines(), 0o600)
}

// registerProfile makes the run directory a profile of unibusctl. Its name is local, or local-2
// if another cluster has that name. It is selected if no other profile is selected,
// and disappears with the directory.
func (l *localCluster) registerProfile(getenv func(string) string) (name string, err error) {
	y := l.layout
	p := client.Profile{
		Name: "local", Dir: y.Dir, CA: y.CA(), Identity: l.adminSeedPath(), OpsSeed: y.Seed("ops"),
		APIURLs: strings.Split(y.URLs(y.APIURL), ","), NATSURLs: strings.Split(y.URLs(y.NATSURL), ","),
	}
	home := client.ProfilesDir(getenv)
	if err := p.Save(); err != nil || home == "" {
		return y.Dir, err
	}
	if err := os.MkdirAll(home, 0o700); err != nil {
		return "", err
	}
	for n := 2; ; n++ {
		link := filepath.Join(home, p.Name)
		if _, err := os.Stat(link); errors.Is(err, fs.ErrNotExist) { // the name is free, or its cluster was removed
			_ = os.Remove(link)
			if err := os.Symlink(y.Dir, link); err != nil && !errors.Is(err, fs.ErrExist) {
				return "", err
			}
		}
		if to, err := os.Readlink(link); err == nil && to == y.Dir {
			break
		}
		p.Name = fmt.Sprintf("local-%d", n)
	}
	if client.SelectedProfile(getenv) == "" {
		return p.Name, client.SelectProfile(getenv, p.Name)
	}
	return p.Name, nil
}

// adminSeedPath returns the path of the first admin's identity file.
func (l *localCluster) adminSeedPath() string { return l.file("admin.nk") }

// envLines returns the content of .run/env, which a shell can source.
func (l *localCluster) envLines() []byte {
	env := l.layout.CLIEnv(l.adminSeedPath())
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(env)) {
		fmt.Fprintf(&b, "export %s='%s'\n", k, strings.ReplaceAll(env[k], "'", `'\''`))
	}
	return []byte(b.String())
}
