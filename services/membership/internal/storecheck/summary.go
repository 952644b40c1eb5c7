package storecheck

// This file implements catchup.Store, which package catchup uses to decide whether to skip its run of nats-server. It
// changes no files.

// CountRaftGroups returns the number of replicated streams and consumers in the store, plus one for the metadata. It
// returns 0 for a new store.
func (s *Store) CountRaftGroups() int {
	names, _ := listDir(s.raftRoot())
	return len(names)
}

// IsRecoveringReplica reports whether a stream is being recovered from damaged files, or waits for the nodes to decide
// on that. It also returns true if the damage notices can't be read. A quarantined replica that is simply copied from
// the other nodes doesn't count.
func (s *Store) IsRecoveringReplica() bool {
	notices, err := s.notices()
	for _, n := range notices {
		if n.Held || n.PendingAction != "" || n.State == StateRestored || (n.AwaitsReplacement() && !n.OverriddenAt.IsZero()) {
			return true
		}
	}
	return err != nil
}
