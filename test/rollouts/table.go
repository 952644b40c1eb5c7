// Package rollouts holds the table of what each way of changing a running cluster does about each fault. Its own test
// checks the paths of a single-machine cluster, and package fleet checks those of booted systems.
//
// Whatever the outcome, at least two servers keep running, and a command fails if it leaves a server stopped that ran
// before.
package rollouts

// Fault is what is wrong when a command starts.
type Fault string

// The bad files have a setting that nats-server -t accepts, but with which a server doesn't keep serving.
const (
	NoFault      Fault = "no fault"
	BadNATSConf  Fault = "bad nats.conf"  // in the operator's directory
	BadLocalConf Fault = "bad local.conf" // on every node
	NodeDown     Fault = "node down"      // the processes of n3 are stopped
)

// Faults returns the table's columns.
func Faults() []Fault { return []Fault{NoFault, BadNATSConf, BadLocalConf, NodeDown} }

// Outcome is what a command does.
type Outcome string

const (
	Applied    Outcome = "applied"      // it succeeds, and all three nodes serve afterwards
	Skipped    Outcome = "skipped"      // it succeeds without the bad file or the stopped node, and the running nodes keep serving
	Rejected   Outcome = "rejected"     // it fails, and no server has stopped
	RolledBack Outcome = "rolled back"  // it fails on one node, which then serves again with its previous file
	StopsAtOne Outcome = "stops at one" // it fails on one node, which may stay down, and leaves the others alone
)

// Path is one way to change a running cluster.
type Path struct {
	Name string
	Want map[Fault]Outcome
}

func row(name string, badNATSConf, badLocalConf, nodeDown Outcome) Path {
	return Path{name, map[Fault]Outcome{NoFault: Applied, BadNATSConf: badNATSConf, BadLocalConf: badLocalConf, NodeDown: nodeDown}}
}

// LocalPaths returns the rows for a single-machine cluster.
func LocalPaths() []Path {
	return []Path{
		row("local up", RolledBack, StopsAtOne, Applied),
		row("account add", Skipped, Rejected, Skipped),
		row("account set --leaves", Skipped, Rejected, Rejected),
		row("local restart", Skipped, StopsAtOne, Rejected),
		row("pki renew", Skipped, Rejected, Rejected),
		row("cluster reload", Skipped, StopsAtOne, Rejected),
	}
}

// BootedPaths returns the rows for three booted systems. Except for `cluster apply`, a bad nats.conf has been staged on
// the nodes. test/fleet/rollouts.sh reads the rows from this source text, so keep each on one line.
func BootedPaths() []Path {
	return []Path{
		row("cluster apply", RolledBack, StopsAtOne, Skipped),
		row("cluster rollout reload", RolledBack, StopsAtOne, Rejected),
		row("cluster rollout upgrade", RolledBack, StopsAtOne, Rejected),
		row("cluster rollout restart", RolledBack, StopsAtOne, Rejected),
		row("pki renew", RolledBack, StopsAtOne, Rejected),
		row("cluster reload", StopsAtOne, StopsAtOne, Rejected),
	}
}
