package clustercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

const (
	repairTimeout   = 5 * time.Minute
	replicasTimeout = 2 * time.Minute
)

func clusterReplicasCommand(a *cmdutil.App) *cli.Command {
	var number string
	return &cli.Command{
		Name: "replicas", ArgsUsage: "3", Usage: "scale unibus's internal streams to three replicas",
		Description: "Raises each of unibus's internal streams to three replicas, then checks that it has a leader and two\n" +
			"up-to-date followers, and accepts writes. You must use --direct, which logs in with the operator key.\n\n" +
			"If any other setting of a stream differs from what unibus expects, the command fails without changing\n" +
			"anything.\n\n" +
			"   unibusctl --direct cluster replicas 3",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&number)),
		Action: func(c *cli.Context) error {
			if number != "3" {
				return bus.E(bus.Invalid, "replica count %s isn't supported: unibus keeps three replicas of each internal stream", wording.Quote(number))
			}
			return runClusterReplicas(c.Context, a)
		},
	}
}

// DialOps connects with the ops seed. It returns a usage error without --direct.
func DialOps(ctx context.Context, a *cmdutil.App) (*nats.Conn, error) {
	if err := cmdutil.RequireDirect(a); err != nil {
		return nil, err
	}
	dialCtx, cancel := a.WithTimeout(ctx, cmdutil.DirectSyncTimeout)
	defer cancel()
	return a.Endpoints().DialOps(dialCtx)
}

// runClusterReplicas implements `cluster replicas`. It raises the internal streams to three replicas and prints their
// state, even if some of them fail the check.
func runClusterReplicas(ctx context.Context, a *cmdutil.App) error {
	ctx, cancel := a.WithTimeout(ctx, replicasTimeout)
	defer cancel()
	nc, err := DialOps(ctx, a)
	if err != nil {
		return err
	}
	defer nc.Close()

	streams, err := rescue.RaiseReplicas(ctx, nc, func(what string) { a.Infof("%s", what) })
	if streams != nil {
		result := map[string]any{"streams": streams, "proven": err == nil} // "proven" says that all streams passed the check
		printErr := term.PrintRows(&a.Console, result, streams,
			table.Row{"stream", "was", "replicas", "leader", "followers current", "takes writes"},
			func(s rescue.ReplicaResult) table.Row {
				return table.Row{s.Stream, s.Was, s.Replicas, s.Leader, fmt.Sprintf("%d/%d", s.FollowersCurrent, stream.Replicas-1), s.Written}
			})
		err = errors.Join(err, printErr)
	}
	return err
}

func clusterAcceptCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "accept", Usage: "resume service after user and permission records were lost",
		Description: "Lets clients connect again after unibus has blocked access because user and permission records were lost.\n\n" +
			"The cluster can lose recent user and permission changes if two hosts are reverted to old snapshots, or if\n" +
			"all replicas are corrupted. Revocations may be among the lost changes, so unibus blocks access when it\n" +
			"detects this.\n\n" +
			"If you reverted two hosts, first empty the JetStream store of the host that you didn't revert. Next, restore the lost " +
			"records from a backup with `unibusctl --direct restore FILE --merge`. If you removed anyone's access after that backup, " +
			"remove it again, using --direct to log in with the operator key. Finally, run this command to accept the\n" +
			"current records and resume service.\n\n" +
			"For the full procedure, see `unibusctl help troubleshooting`.\n\n" +
			"   unibusctl --direct user revoke mallory --yes\n" +
			"   unibusctl --direct cluster accept",
		Action: func(c *cli.Context) error { return runClusterAccept(c.Context, a) },
	}
}

// runClusterAccept implements `cluster accept`, which lets the services resume after they have detected lost records.
func runClusterAccept(ctx context.Context, a *cmdutil.App) error {
	backend, err := a.OpenDirect(ctx)
	if err != nil {
		return err
	}
	defer backend.Close()

	plan := func(ctx context.Context) (operation.Plan, error) { return planAccept(ctx, a, backend) }
	if err := operation.Run(ctx, &a.Console, operation.Operation{Plan: plan}); err != nil {
		return err
	}
	return a.PrintResult(map[string]any{"accepted": true}, "accepted: the services resume within seconds. Next: unibusctl cluster wait")
}

// planAccept returns the plan for `cluster accept`. The services block access when they detect that recent user and
// permission records were lost (a rollback), and the plan makes them accept the remaining records. If a loss was
// detected, the plan asks for confirmation, and planAccept fails while a node's replica is out of sync.
func planAccept(ctx context.Context, a *cmdutil.App, backend *cmdutil.DirectBackend) (operation.Plan, error) {
	lossDescription, _ := backend.View.DetectedRollback()
	plan := operation.Plan{Act: func(ctx context.Context, _ remote.Lock) error {
		ctx, cancel := a.WithTimeout(ctx, cmdutil.DirectSyncTimeout)
		defer cancel()
		_, err := backend.Record(ctx, "cluster.accept", bus.AuditEntry{Detail: lossDescription}, func() (bus.Change, error) {
			err := backend.View.AcceptRollback(ctx)
			return bus.Change{Verified: err == nil}, err
		})
		return err
	}}

	if lossDescription == "" {
		return plan, nil
	}
	if node, streamName := findLaggingNode(ctx, backend.Conn); node != "" {
		return plan, bus.E(bus.Conflict,
			"cannot resume service: node %s does not follow the leader of stream %s, so its replica is out of sync. If the node has just "+
				"started, try again in a minute. Otherwise, move its JetStream store to another directory so that it can resync. Keep "+
				"the old store, because some data exists only there: the node's newer messages, and its single-replica "+
				"streams and consumers", node, streamName).
			WithHint("systemctl stop unibus-nats; mv /var/lib/unibus/jetstream /var/lib/unibus/jetstream.lost; systemctl start unibus-nats, on %s", node)
	}

	plan.Question = "resume service? Any user whose revocation is lost will regain access, unless you have revoked them again"
	plan.Terms = []string{lossDescription} // the confirmation is void if this changes before the plan runs
	return plan, nil
}

// findLaggingNode waits up to 15 s for all replicas of the internal streams to catch up. It returns a running node that
// still lags and the stream in which it does, or empty strings if none does.
func findLaggingNode(ctx context.Context, nc *nats.Conn) (node, streamName string) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()

	// The initial values are placeholders, for a timeout that occurs before any lagging node is identified.
	for node, streamName = "a server", "UNIBUS_users"; ; {
		health := stream.HealthOfAll(ctx, nc)
		if i := slices.IndexFunc(health, stream.Health.IsCatchingUp); i >= 0 {
			node = health[i].Behind[0]
			streamName = health[i].Stream
		} else if ctx.Err() == nil { // an empty result proves nothing if the time ran out
			return "", ""
		}

		if tick.Pause(ctx, 250*time.Millisecond) != nil {
			return node, streamName
		}
	}
}

type clusterRepairOptions struct {
	stream, saveFile, sourceFile string
	sysSeed, busSeed             string
	empty, dryRun                bool
	reviveTokens                 *rescue.TokenChoice // nil: the operator has not chosen
	statement                    backup.Statement
}

func clusterRepairCommand(a *cmdutil.App) *cli.Command {
	var o clusterRepairOptions
	var tokens rescue.TokenChoice
	return &cli.Command{
		Name: "repair", ArgsUsage: "STREAM", Usage: "recreate an internal or room stream that is frozen or lost",
		Description: "Recreates one of unibus's own streams that is lost or frozen (readable, but not accepting writes). You must use " +
			"--direct, which logs in with the operator key.\n\n" +
			"For a frozen stream, first restart the NATS server that leads the stream, which is often enough.\n\n" +
			"If an internal stream is still frozen, use --save FILE. The command saves the most complete replica to FILE, deletes " +
			"the stream, recreates it from FILE and verifies the result. New clients can't connect in the meantime. If the command " +
			"is interrupted after the deletion, resume with --from FILE. It won't recreate a stream that accepts writes.\n\n" +
			"If an internal stream is lost, recreate it with --empty, then run `unibusctl --direct restore FILE --merge`.\n\n" +
			"If a room's stream (ROOM_<room>) is lost, restore the room from a backup. Use --empty only if you have none. Room " +
			"streams don't support --save or --from.\n\n" +
			"   unibusctl --direct cluster repair users --save FILE\n" +
			"   unibusctl --direct cluster repair users --from FILE",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "save", TakesFile: true, Usage: "save a copy of the stream to this new `FILE`, then recreate the stream", Destination: &o.saveFile,
			},
			&cli.StringFlag{
				Name: "from", TakesFile: true, Usage: "recreate a missing stream from the copy in `FILE`",
				Destination: &o.sourceFile,
			},
			cmdutil.ReviveTokensFlag(&tokens),
			cmdutil.RevokedFlag(&o.statement),
			&cli.BoolFlag{Name: "empty", Usage: "recreate a lost stream with no data", Destination: &o.empty},
			cmdutil.SysSeedFlag(&o.sysSeed),
			cmdutil.BusSeedFlag(&o.busSeed),
			&cli.BoolFlag{Name: "dry-run", Usage: "only show the state of the stream", Destination: &o.dryRun},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.stream, parseRepairStream)),
		Action: func(c *cli.Context) error {
			room, isRoomStream := strings.CutPrefix(o.stream, protocol.RoomStream(""))
			if c.IsSet("revive-tokens") {
				o.reviveTokens = &tokens
			}

			switch {
			case o.reviveTokens != nil && o.sourceFile == "":
				return clierr.Usagef("--revive-tokens needs --from FILE, because it only applies to tokens restored from a saved copy")
			case o.statement.IsGiven && o.sourceFile == "":
				return clierr.Usagef("--revoked needs --from FILE, because it only applies to records restored from a saved copy")
			case o.empty && (o.saveFile != "" || o.sourceFile != ""):
				return clierr.Usagef("--empty cannot be combined with --save or --from")
			case isRoomStream && !o.dryRun && !o.empty:
				return clierr.Usagef("a room's stream can only be restored from a backup, or recreated with --empty")
			case isRoomStream:
				return runRoomRepair(c.Context, a, bus.RoomID(room), o)
			case !o.dryRun && !o.empty && (o.saveFile == "") == (o.sourceFile == ""):
				return clierr.Usagef("set exactly one of --save FILE and --from FILE: --save recreates a stream that rejects writes, and " +
					"--from restores a missing stream from a saved copy")
			}
			return runClusterRepair(c.Context, a, o)
		},
	}
}

// parseRepairStream validates the stream name given to `cluster repair`. It accepts the control-plane streams (account CTRL)
// and the streams of rooms.
func parseRepairStream(word string) (string, error) {
	// RoomStream("") is the prefix of all room streams' names.
	room, isRoomStream := strings.CutPrefix(word, protocol.RoomStream(""))
	if !isRoomStream {
		return rescue.StreamNameOf(word)
	}
	_, err := bus.ParseRoomID(room)
	return word, err
}

// runRoomRepair recreates a room's lost stream as an empty stream. It never modifies an existing stream.
func runRoomRepair(ctx context.Context, a *cmdutil.App, id bus.RoomID, o clusterRepairOptions) error {
	backend, err := a.OpenDirect(ctx)
	if err != nil {
		return err
	}
	defer backend.Close()

	room, _, ok := backend.View.State().Room(id)
	if !ok || !room.Durable || room.Purged {
		return bus.E(bus.NotFound, "there is no room %s that stores messages", id).WithHint("unibusctl room list")
	}

	// Room streams are in the NATS account BUS. Connect with the membership service's seed for it.
	seed, err := cmdutil.FindBusSeed(o.busSeed, a.Settings.OpsSeed, "" /* no hint */)
	if err != nil {
		return err
	}
	nc, err := cmdutil.DialMembership(a, seed)(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()

	return repairRoomStream(ctx, a, backend, nc, room, o)
}

// repairRoomStream finds out whether the room's stream is lost. With --dry-run it prints that, and otherwise it
// recreates the stream after confirmation. nc must be connected to the NATS account BUS.
func repairRoomStream(
	ctx context.Context, a *cmdutil.App, backend *cmdutil.DirectBackend, nc *nats.Conn, room bus.Room, o clusterRepairOptions,
) error {
	id := room.ID
	repair := backup.Repair{Stream: protocol.RoomStream(id), State: rescue.StreamWritable}
	_, err := history.InitialSequence(ctx, nc, id)
	if errors.Is(err, history.ErrLost) {
		repair.State = rescue.StreamMissing
	} else if err != nil {
		return err
	}
	if o.dryRun {
		return printRepair(a, repair)
	}

	question := fmt.Sprintf("give room %s an empty stream? After the room receives a new message, you can no longer restore its old messages into it", id)
	if err := a.Confirm(question); err != nil {
		return err
	}

	now, err := stream.ServerTime(ctx, backend.Conn)
	if err != nil {
		return err
	}

	// Record runs the function, and writes the action to the audit log.
	_, err = backend.Record(ctx, "cluster.repair",
		bus.AuditEntry{Room: id, Detail: repair.Stream + " was lost; made again, empty"}, func() (bus.Change, error) {
			return bus.Change{}, history.RecreateEmpty(ctx, nc, room, backend.View.Level(), now)
		})
	if err != nil {
		return err
	}

	repair.Restored = &stream.Extent{} // marks the stream as recreated in the JSON output
	return a.PrintResult(repair, "room %s has an empty stream, and takes messages again within 20 s", id)
}

// runClusterRepair repairs one of the internal streams in the way that the flags select: --dry-run only diagnoses it,
// --empty recreates it without data, --from recreates it from a file, and --save first saves it to a file.
func runClusterRepair(ctx context.Context, a *cmdutil.App, o clusterRepairOptions) error {
	ctx, cancel := a.WithTimeout(ctx, repairTimeout)
	defer cancel()
	nc, err := DialOps(ctx, a)
	if err != nil {
		return err
	}
	defer nc.Close()

	repair, err := backup.InspectStream(ctx, nc, o.stream)
	if err != nil {
		return err
	}
	if err := repairStream(ctx, a, nc, repair, o); err != nil {
		return err
	}
	return printRepair(a, *repair)
}

// repairStream diagnoses or recreates an inspected stream, as the flags in o select.
func repairStream(ctx context.Context, a *cmdutil.App, nc *nats.Conn, repair *backup.Repair, o clusterRepairOptions) error {
	switch {
	case o.dryRun:
		return diagnoseFrozenStream(ctx, a, nc, repair, o.sysSeed)
	case o.empty:
		return repair.RecreateEmpty(ctx, &a.Console, nc)
	case o.saveFile != "":
		reach, err := cmdutil.EndpointsWithSysSeed(a, o.sysSeed)
		if err != nil {
			return err
		}
		return repair.SaveAndRecreate(ctx, &a.Console, nc, reach.DialSys, o.saveFile)
	}

	err := repair.Recreate(ctx, &a.Console, nc, o.sourceFile, o.reviveTokens, o.statement)
	if err != nil {
		for _, t := range repair.Tokens {
			a.Infof("restoring the stream from its saved copy failed; the copy has %s", cmdutil.DescribeRestoredToken(t))
		}
	}
	return err
}

// diagnoseFrozenStream asks the servers whether a restart may fix a frozen stream (one that is readable, but accepts no
// writes), and records the answer in repair. It does nothing for a stream in another state. Without the system
// account's seed it also skips the check, which the repair itself makes later.
func diagnoseFrozenStream(ctx context.Context, a *cmdutil.App, nc *nats.Conn, repair *backup.Repair, sysSeed string) error {
	reach, err := cmdutil.EndpointsWithSysSeed(a, sysSeed)
	if repair.State != rescue.StreamFrozen || err != nil || !localfile.Exists(reach.SysSeed) {
		return nil // the check is optional
	}

	system, err := reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer system.Close()
	return repair.CheckRestart(ctx, nc, system)
}

// printRepair prints the result of `cluster repair`, which recreates a stream that is missing or frozen (rejects all
// writes). There are three outcomes:
//   - The stream was left alone, because a restart may fix it. repair.Restart then names the node to restart.
//   - The stream was only examined. Its state is printed, with advice on how to repair it.
//   - The stream was recreated. repair.Restored then describes its contents.
func printRepair(a *cmdutil.App, repair backup.Repair) error {
	if a.JSON {
		return a.Print(repair, nil)
	}
	cmdutil.PrintRestoredTokens(a, repair.Tokens)
	cmdutil.PrintSavedOwners(a, repair.Owners)

	if repair.Restored == nil { // the stream wasn't recreated
		if repair.Restart != "" {
			// A cluster that runs on this machine has no systemd units, so the command is rewritten for it.
			restartCommand := cmdutil.NewHintRewriter(a)(repair.Restart, "systemctl restart unibus-nats")
			return a.Printf("%s: frozen: first restart the server that leads it, on %s: %s", repair.Stream, repair.Restart, restartCommand)
		}

		// Print the advice for the stream's state, looked up in the map below. A room's stream is restored differently
		// from the others. It also gets no test write, because subscribers would receive that.
		writableAdvice := "takes writes; there is nothing to repair"
		missingAdvice := "missing: if two nodes started with empty disks, don't recreate it, because the third may still have all the data: " +
			"see `unibusctl help replace-a-node`. " +
			"Otherwise, --from FILE makes it from a copy; without one, --empty, and then: unibusctl --direct restore FILE --merge"
		if strings.HasPrefix(repair.Stream, protocol.RoomStream("")) {
			missingAdvice = "missing: unibusctl --direct restore FILE --merge; without a backup, --empty"
			writableAdvice = "exists; there is nothing to repair. Writes were not tested"
		}
		err := a.Printf("%s: %s", repair.Stream, map[rescue.StreamState]string{
			rescue.StreamWritable: writableAdvice, rescue.StreamFrozen: "frozen: --save FILE repairs it",
			rescue.StreamMissing: missingAdvice,
		}[repair.State])
		return err
	}

	// The stream was recreated.
	err := a.Printf("made %s again: %s, sequences %d to %d, three replicas current, takes writes, in %d ms",
		repair.Stream, wording.Pluralize(repair.Restored.Messages, "message"), repair.Restored.FirstSeq, repair.Restored.LastSeq, repair.ElapsedMS)
	if repair.Copy == "" { // it was recreated with --empty, so its data must come from a backup
		a.Infof("Next: unibusctl --direct restore FILE --merge")
		return err
	}
	a.Infof("You can delete the saved copy %s once every node is healthy. To check: unibusctl cluster wait", repair.Copy)
	return err
}
