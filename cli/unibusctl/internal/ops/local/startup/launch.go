package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/apply"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/natsd/natsversion"
)

// This file starts the nodes that aren't serving. They get the wanted files at once, because those may be what repairs
// them, and the cluster loses nothing by their restart.

// launch checks the wanted configuration, installs it on the nodes that aren't serving, and starts every service that
// isn't running. The caller must hold the cluster's lock.
func (s *starter) launch(ctx context.Context) error {
	if s.haveAllMoved() {
		return s.AllMovedError()
	}
	if err := s.CheckPortsFree(s.Addresses); err != nil {
		return err
	}
	if err := s.CheckEmptyStart(); err != nil {
		return err
	}
	isBrandNew := s.isBrandNew() // ask before the keys are generated
	if err := s.checkAndSaveOptions(ctx); err != nil {
		return err
	}

	idle, err := s.reviewNodes(ctx)
	if err != nil {
		return err
	}
	if err := s.Settings().WarnAboutSettings(); err != nil {
		return err
	}
	for _, warning := range natsversion.Warnings(natsversion.OfBinary(ctx, s.Program(local.NATSServer))) {
		s.WarnOnce(warning)
	}

	if err := s.installAndStop(ctx, idle); err != nil {
		return cmp.Or(s.withdrawNATSConf(ctx, idle.names()), err)
	}
	s.startedKeys, err = s.StartMissing(ctx, func() map[string]string {
		if !isBrandNew {
			return nil
		}
		return s.prepareFirstStream(ctx)
	})
	return err
}

// checkAndSaveOptions validates an existing cluster's inventory, which may have been edited by hand, and then stores the
// command's addresses.
func (s *starter) checkAndSaveOptions(ctx context.Context) error {
	if s.Inventory != nil {
		if err := apply.CheckInventory(ctx, s.Cluster); err != nil {
			return err
		}
		apply.WarnOfEditedShares(s.Cluster)
		if err := s.ServerConfs().EnsureConfCopies(); err != nil {
			return err
		}
	}
	return s.SaveOptions(s.Addresses)
}

// idleNode is a node that gets its files without a rollout.
type idleNode struct {
	name       string
	isRepaired bool            // the edit removes a critical finding, which may be why the cluster doesn't work
	mayStop    []local.Service // the services that restart at once if they are outdated
}

type idleNodes []idleNode

func (nodes idleNodes) names() (names []string) {
	for _, n := range nodes {
		names = append(names, n.name)
	}
	return names
}

// reviewNodes returns an error if a server must not load the wanted files. Otherwise it returns the nodes that a
// rollout can't change: those that aren't serving, or all of them if their ports change.
func (s *starter) reviewNodes(ctx context.Context) (idle idleNodes, err error) {
	files, err := s.Generate(ctx, s.Inventory, nil /* natsConfs */)
	if err != nil {
		return nil, err
	}
	isServing := map[string]bool{}
	for _, n := range s.LocalNodes() {
		isServing[n.Name] = !s.HasNewPorts() && s.IsServing(ctx, n)
	}
	isHealthy := !slices.Contains(slices.Collect(maps.Values(isServing)), false)

	for _, n := range s.LocalNodes() {
		verdict, err := s.ServerConfs().ReviewFiles(ctx, n.Name, files[n.Name])
		if err != nil {
			return nil, err
		}

		switch {
		case verdict.IsRepair && (verdict.WasBroken || !isHealthy):
			idle = append(idle, idleNode{name: n.Name, isRepaired: true, mayStop: s.stoppableServices(n.Name)})
		case isServing[n.Name]:
		case s.HasNewPorts() || !s.IsRunning(n.Name, local.NATSServer) || s.IsFailing(ctx, n):
			idle = append(idle, idleNode{name: n.Name, mayStop: s.stoppableServices(n.Name)})
		default: // only a service has exited, and the node's server may be needed for the quorum
			idle = append(idle, idleNode{name: n.Name})
		}
	}
	return idle, nil
}

// stoppableServices returns the services of an idle node that may restart at once. A server doesn't try an edited
// local.conf, which can't be rolled back, while another server is stopped.
func (s *starter) stoppableServices(node string) []local.Service {
	if s.ServerConfs().HasEditedLocalConf(node) && len(s.RunningServers()) < len(s.LocalNodes()) {
		return []local.Service{local.AuthCallout, local.Membership}
	}
	return local.Services()
}

// installAndStop gives the idle nodes their files, and stops those of their services that this makes outdated. A running
// server keeps its working nats.conf until the rollout, unless the edit repairs it.
func (s *starter) installAndStop(ctx context.Context, idle idleNodes) error {
	if len(idle) == 0 {
		return nil
	}
	if len(idle) == len(s.LocalNodes()) {
		s.earlierPayload = s.maxPayload()
	}
	pending, _ := apply.PendingChanges(s.Cluster) // Generate has reported an unreadable file

	kept := s.ServerConfs().LastGoodNATSConfsIfEdited()
	mayStop := map[string][]local.Service{}
	for _, n := range idle {
		mayStop[n.name] = n.mayStop
		if n.isRepaired || !s.IsRunning(n.name, local.NATSServer) {
			delete(kept, n.name)
		}
	}
	if err := s.install(ctx, idle.names(), kept); err != nil {
		return err
	}
	if err := s.queueForAudit(pending); err != nil {
		return err
	}
	if err := s.Settings().CheckSettingsOfStopped(); err != nil {
		return err
	}

	for _, n := range idle {
		if n.isRepaired { // never fall back to the file that broke the node
			if err := s.ServerConfs().SaveWorkingConf(n.name); err != nil {
				return err
			}
		}
	}
	return s.StopOutdated(ctx, mayStop)
}

// install gives the named nodes the wanted files. A node that is listed in natsConfs gets that text as its nats.conf.
func (s *starter) install(ctx context.Context, names []string, natsConfs map[string]*string) error {
	files, err := s.Generate(ctx, s.Inventory, natsConfs)
	if err != nil {
		return err
	}
	for _, node := range names {
		if err := s.Install(node, files[node]); err != nil {
			return err
		}
	}
	return nil
}

// queueForAudit saves changes for the audit log. It remembers those of nats.conf, which are dropped if the edit fails.
func (s *starter) queueForAudit(changes []applied.Change) error {
	for _, change := range changes {
		if apply.IsNATSConfChange(change) {
			s.natsConfChanges = append(s.natsConfChanges, change.Text)
		}
	}
	return apply.AuditLater(s.Cluster, changes)
}

// withdrawNATSConf gives the named nodes their last working nats.conf back. They keep the current accounts, shares and
// keys, so this never restores access.
func (s *starter) withdrawNATSConf(ctx context.Context, names []string) error {
	working := s.ServerConfs().LastGoodNATSConfsIfEdited()
	if len(working) == 0 {
		return nil
	}
	if err := s.install(ctx, names, working); err != nil {
		return err
	}

	if len(working) < len(s.LocalNodes()) { // some node has run well with the edit, so it has taken effect
		return nil
	}
	return s.SetUnaudited(slices.DeleteFunc(s.Unaudited(), func(text string) bool { return slices.Contains(s.natsConfChanges, text) }))
}

// waitHealthyOrFallBack waits until the cluster is healthy, and then records the nats.conf of each launched server as
// working. If it doesn't become healthy, the servers that were launched with an edit of that file start again with
// their previous one. If that helps, the failure goes into s.rejections, and the result is nil.
func (s *starter) waitHealthyOrFallBack(ctx context.Context) error {
	healthErr := s.WaitHealthy(ctx)

	// A server that the disk or clock check kept from starting hasn't tried its nats.conf.
	var launched []string
	for _, n := range s.LocalNodes() {
		if slices.Contains(s.startedKeys, local.ProcessKey(n.Name, local.NATSServer)) && !s.WasStartRefused(n.Name) {
			launched = append(launched, n.Name)
		}
	}

	if healthErr == nil {
		var err error
		for _, node := range launched {
			err = errors.Join(err, s.ServerConfs().SaveWorkingConf(node))
		}
		return err
	}

	working := s.ServerConfs().LastGoodNATSConfsIfEdited()
	withEdit := slices.DeleteFunc(launched, func(node string) bool { return working[node] == nil })
	if len(withEdit) == 0 {
		return healthErr
	}

	healthErr = s.ExplainFailure(healthErr, withEdit...)
	s.Infof("Restoring the previous nats.conf on %s.", strings.Join(withEdit, ", "))
	if err := s.fallBack(ctx, withEdit); err != nil {
		return fmt.Errorf("the edited nats.conf failed: %w. The rollback did not finish: %w", healthErr, err)
	}
	s.rejections = append(s.rejections, bus.E(bus.Invalid, "the edited nats.conf failed: %w. The previous one was restored, and the cluster is healthy", healthErr).
		WithHint("correct %s, and run the command again", s.Path(nodeconf.CommonFile)))
	return nil
}

// fallBack restarts the named nodes' servers with their last working nats.conf, even if ctx is canceled, and waits until
// the cluster is healthy.
func (s *starter) fallBack(ctx context.Context, names []string) error {
	uncanceled := context.WithoutCancel(ctx)
	err := s.WithLock(uncanceled, func() error {
		if err := s.withdrawNATSConf(ctx, names); err != nil {
			return err
		}
		for _, node := range names {
			if err := s.RestartServices(uncanceled, node, []local.Service{local.NATSServer}); err != nil {
				return err
			}
		}
		_, err := s.StartMissing(ctx, func() map[string]string { return nil }) // a service may have exited while its server was down
		return err
	})
	if err != nil {
		return err
	}
	return s.WaitHealthy(ctx)
}
