package local

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"unicode"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
)

// Service is one kind of process of a node.
type Service string

const (
	NATSServer  Service = "nats"
	AuthCallout Service = "authcallout"
	Membership  Service = "membership"
	storeCheck  Service = "store" // checks the store; starts and stops with nats-server
	storeGuard  Service = "guard" // watches for a swapped disk; starts and stops with nats-server
)

// serverMemoryLimit is the GOMEMLIMIT of each nats-server.
const serverMemoryLimit = "512MiB"

// Services returns the services in the order in which a node starts them.
func Services() []Service { return []Service{NATSServer, AuthCallout, Membership} }

// ports returns the ports in p on which the service listens, with its main port first.
func (s Service) ports(p inventory.Ports) []int {
	switch s {
	case NATSServer:
		return []int{p.NATS, p.Route, p.Monitor}
	case Membership:
		return []int{p.API, p.MembershipAdmin}
	}
	return []int{p.AuthcalloutAdmin}
}

// packagePath returns the path at which the unibus package installs the service's binary.
func (s Service) packagePath() string {
	if s == NATSServer {
		return "/usr/lib/unibus/nats-server"
	}
	return "/usr/sbin/unibus-" + string(s)
}

// FindPrograms locates the binary of each service, and caches the paths in c.programs.
func (c *Cluster) FindPrograms() error {
	if c.programs != nil {
		return nil
	}

	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find the unibus binaries: %w", err)
	}

	found := map[Service]string{}
	for _, s := range Services() {
		if found[s], err = findProgram(programCandidates(filepath.Dir(self), s)); err != nil {
			return bus.E(bus.NotFound, "the binary %s is missing: it wasn't found in %s, %s or PATH",
				filepath.Base(s.packagePath()), filepath.Dir(self), filepath.Dir(s.packagePath())).
				WithHint("install the unibus package, or unpack the Linux release archive that contains all binaries")
		}
	}
	c.programs = found
	return nil
}

// programCandidates lists the paths at which to look for a service's binary, best first. ownDir is the directory of the
// running unibusctl. The last candidate is a bare name, to be looked up in PATH.
func programCandidates(ownDir string, s Service) []string {
	name := filepath.Base(s.packagePath())
	if ownDir == "/usr/bin" { // the distribution's nats-server may be there, and is too old
		return []string{s.packagePath(), filepath.Join(ownDir, name), name}
	}
	return []string{filepath.Join(ownDir, name), s.packagePath(), name}
}

func findProgram(candidates []string) (path string, err error) {
	for _, candidate := range candidates {
		if path, err = exec.LookPath(candidate); err == nil {
			return filepath.EvalSymlinks(path)
		}
	}
	return "", err
}

// serviceCommand returns the command that starts a node's service, with the operator's settings added to its
// environment.
func (c *Cluster) serviceCommand(node string, s Service) (proc.Command, error) {
	cmd, err := c.defaultCommand(node, s)
	if err != nil || s == NATSServer {
		return cmd, err
	}
	settings, err := c.Settings().readSettings(s)
	applyAssignments(cmd.Env, settings)
	return cmd, err
}

// defaultCommand returns the command that starts a node's service, with arguments and an environment like those of its
// systemd unit, but without the operator's settings.
func (c *Cluster) defaultCommand(node string, s Service) (proc.Command, error) {
	if err := c.FindPrograms(); err != nil {
		return proc.Command{}, err
	}

	etc := c.Path(node, "etc")
	cmd := proc.Command{Path: c.programs[s], Env: map[string]string{}, Home: c.Path(node), Log: c.LogFile(node, s)}
	if s == NATSServer {
		cmd.Args = []string{"-c", filepath.Join(etc, "nats", "nats-server.conf")}
		cmd.Env["GOMEMLIMIT"] = serverMemoryLimit
		return cmd, nil
	}

	rendered, err := readEnvFile(filepath.Join(etc, string(s)+".env"))
	if err != nil {
		return proc.Command{}, err
	}
	applyAssignments(cmd.Env, rendered)
	cmd.Env["UNIBUS_CREDS_DIR"] = filepath.Join(etc, "creds")
	cmd.Env["UNIBUS_STATE_DIR"] = c.Path(node)
	cmd.Env["UNIBUS_DRAIN_DELAY"] = "0s" // all nodes stop together, so a load balancer has no other node to switch to
	cmd.Env["GOMEMLIMIT"] = "128MiB"

	if s == Membership {
		self, err := c.ownPathWithoutSpaces()
		if err != nil {
			return proc.Command{}, err
		}
		for _, name := range networkVariables() {
			if value := c.Getenv(name); value != "" {
				cmd.Env[name] = value
			}
		}
		cmd.Env["GOMEMLIMIT"] = "256MiB"
		cmd.Env["UNIBUS_STORE_REPORT"] = c.storeReportFile(node)

		// The membership service runs this command to stop and resume its nats-server.
		cmd.Env["UNIBUS_STOP_SERVER"] = strings.Join([]string{self, "local", "node", "--dir", c.Dir, "server", node}, " ")
	}
	return cmd, nil
}

// networkVariables returns the names of the environment variables that the membership service needs to reach an
// identity provider. A container or systemd unit sets them for the command that starts the cluster.
func networkVariables() []string {
	return []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"}
}

// ownPathWithoutSpaces returns a path to the running unibusctl that contains no spaces, because UNIBUS_STOP_SERVER
// supports no quoting. If necessary, it creates a symbolic link in the cluster's directory, whose path has no spaces.
func (c *Cluster) ownPathWithoutSpaces() (string, error) {
	self, err := os.Executable()
	if err != nil || !strings.ContainsFunc(self, unicode.IsSpace) {
		return self, err
	}

	link := c.Path(".unibusctl")
	if target, _ := os.Readlink(link); target == self {
		return link, nil
	}
	_ = os.Remove(link) // if the old link can't be removed, Symlink fails
	return link, os.Symlink(self, link)
}

// digest returns a hash of everything that determines how a node's service runs: its command line, environment, binary
// and configuration files. A changed digest means that the service is out of date.
func (c *Cluster) digest(node string, s Service) (string, error) {
	cmd, err := c.serviceCommand(node, s)
	if err != nil {
		return "", err
	}

	h := sha256.New()
	fmt.Fprintf(h, "%q %q\n", cmd.Args, cmd.Environ())

	configDir := "creds"
	if s == NATSServer {
		configDir = "nats"
	}
	for _, root := range []string{cmd.Path, c.Path(node, "etc", configDir), c.Path(node, "etc", "tls")} {
		err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			return hashFile(h, path)
		})
		if err != nil {
			return "", err
		}
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// hashFile writes a file's path and contents to the hash h.
func hashFile(h io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // nothing was written
	fmt.Fprintf(h, "%s\n", path)
	_, err = io.Copy(h, f)
	return err
}

// Program returns the path of a service's binary. FindPrograms must have succeeded.
func (c *Cluster) Program(s Service) string { return c.programs[s] }

// IsOutdated reports whether a service is running, and its binary or configuration has changed since it started.
func (c *Cluster) IsOutdated(node string, s Service) (bool, error) {
	if !c.IsRunning(node, s) {
		return false, nil
	}
	digest, err := c.digest(node, s)
	return err == nil && digest != c.Process(node, s).Digest, err
}

// MarkUpToDate records that a service has picked up its changed files without a restart, so that the next start of the
// cluster doesn't restart it.
func (c *Cluster) MarkUpToDate(node string, s Service) (err error) {
	p := c.Process(node, s)
	if !p.IsAlive() {
		return nil
	}
	if p.Digest, err = c.digest(node, s); err != nil {
		return err
	}
	c.state.Processes[ProcessKey(node, s)] = p
	return c.saveState()
}
