package rollout

import (
	"context"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// Driver carries out a rollout on the nodes. It decides nothing: the [Rollout] chooses the steps and their order, waits
// for the readiness check, and verifies the outcome. Nodes are identified by their names.
type Driver interface {
	// Facts compares the nodes with the wanted files, and checks those files. It changes no node.
	Facts(ctx context.Context) (Facts, error)

	Files
	Services
}

// Files changes what is on the nodes' disks.
type Files interface {
	// Withhold makes the next Install leave out w, instead of whatever was withheld before. It changes no node, and
	// returns how each node differs from the remaining files.
	Withhold(ctx context.Context, w Withheld) ([]deploy.NodeState, error)

	// Install puts the wanted files on all nodes that can be reached. It makes no service load them.
	Install(ctx context.Context) error

	// TryNATSConf tests the withheld edit of nats.conf against what Install gave a node. It changes no node.
	TryNATSConf(ctx context.Context, node string) (deploy.Trial, error)

	// InstallNATSConf gives a node the withheld edit of nats.conf.
	InstallNATSConf(ctx context.Context, node string) error

	// RestoreNATSConf undoes InstallNATSConf. The node keeps everything that Install gave it.
	RestoreNATSConf(ctx context.Context, node string) error
}

// Services controls the nodes' processes. Reload and Restart don't wait until the node serves.
type Services interface {
	// Reload makes a node's nats-server load the files on its disk.
	Reload(ctx context.Context, node string) (Loading, error)

	// Restart restarts the given units of a node, and starts those among them that are stopped.
	Restart(ctx context.Context, node string, units []string) (Loading, error)

	// Process identifies a node's nats-server process.
	Process(ctx context.Context, node string) (Process, error)

	// ServerErrors returns what a node's nats-server has logged since an earlier Process, or nil if that can't be read.
	// It may leave out the lines that aren't errors.
	ServerErrors(ctx context.Context, node string, since Process) []string
}

// Withheld is the part of a change that the nodes get only after the rest.
type Withheld struct {
	Shares   []bus.AppShare
	NATSConf map[string]*string // by node, the text that it keeps instead of the edited nats.conf
}

// Loading describes a node that has just been told to reload or restart.
type Loading struct {
	Digest string        // of the configuration on its disk, without "sha256:"
	Units  []remote.Unit // their states after a restart
}

// Process is a node's nats-server at one moment.
type Process struct {
	ID     string // differs after each start; empty if the server isn't running
	LogEnd string // the position in its log, in a form that only the driver reads
}

// Facts is what a [Driver] finds on the nodes.
type Facts struct {
	Changes []applied.Change
	Nodes   []NodeFacts // in inventory order
	Refusal error       // why the servers must not load the files, or nil

	InstallsPrograms bool // a unit whose binary has changed is to be restarted
	ReachesStopped   bool // a node that is down still gets its files, and loads them when it starts

	// TracksCertificates means that a unit with outdated certificates has a StaleReason. The servers' ports then needn't
	// be probed, which leaves an error in their logs.
	TracksCertificates bool

	KeptAccess        []bus.AppAccount // added accounts to which stored access may apply
	InstalledAccounts []bus.AppAccount // the accounts on the nodes' disks; needed only if no quorum runs

	restartsForSettings bool    // see ApplyOptions
	preset              *preset // if set, it replaces the planner's steps

	// examineJoin, if set, describes the host that joins the cluster, or returns nil. It needs to know which nodes are ready.
	examineJoin func(context.Context, []NodeFacts) (*joinFacts, error)
}

// NodeFacts describes what a node has on its disk, and what it is running.
type NodeFacts struct {
	deploy.NodeState

	Running    sys.Varz // what its server reports; zero if it doesn't respond
	DownReason string   // empty if the node is serving and can be reached. A Driver needn't check its readiness
	IsBroken   bool     // its server has failed, and this run replaces a file that may be the cause
	Units      []remote.Unit

	OutdatedNATSConf  *string // the nats.conf that its server runs, if that is not the wanted one
	IsLocalConfEdited bool    // its running server hasn't loaded the local.conf on its disk

	conf *deploy.ServerConf // nil unless it was read over ssh

	clients       int
	hasStaleCerts bool

	pendingRestarts    []string // marks left by earlier runs: unit names, or deploy.ConfigMark
	unitsWithNewBinary []string // the units whose binary on disk isn't the one that is running
	warnings           []string

	isPacingPending bool // see remote.ScriptOutput.IsPacingPending

	listening []int // the ports in use on its host; known only if an account changes
}

func (n NodeFacts) isAnswering() bool { return n.Running.ConfigDigest != "" }

func configDigest(varz sys.Varz) string { return strings.TrimPrefix(varz.ConfigDigest, "sha256:") }

// ServerUnit is the name of nats-server's unit.
const ServerUnit = "unibus-nats"
