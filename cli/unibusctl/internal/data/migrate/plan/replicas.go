package plan

import (
	"slices"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
)

// reportSingleReplicaCost warns that streams with one replica, the default in client libraries, are slow in unibus. The
// warning advises having the applications ask for three replicas. It is added in two cases:
//   - The account has a stream with one replica.
//   - The account may use JetStream, but no streams are known, perhaps because they weren't read.
func (p *planner) reportSingleReplicaCost(a *Account) {
	// The global account may have had JetStream through the server's -js flag, which the configuration doesn't show.
	mayHaveStreams := a.old.HasJetStream || a.OldName == oldconf.GlobalAccount
	areStreamsUnknown := mayHaveStreams && len(a.streams) == 0
	if !areStreamsUnknown && !slices.ContainsFunc(a.streams, func(s oldcluster.Stream) bool { return s.Config.Replicas <= 1 }) { // neither case applies
		return
	}

	p.addFinding(Finding{
		Kind: Change,
		What: "Libraries declare streams with one replica by default. In unibus such a stream syncs each message to disk alone, so it can be " +
			"10 to 25 times slower than on plain NATS. If core publishes keep coming faster, it drops them without an error.",
		Instead: "Let each program ask for three, or run it behind a proxy with --replicas 3, which asks for it. Its streams then need no " +
			"--keep-replicas, and survive the loss of a node. They take three times the disk, key-value reads can be stale, and a publisher that waits for each " +
			"acknowledgement is two to three times slower than with one replica: " + proxyGuide,
	})
}
