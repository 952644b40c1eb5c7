package storecheck

// IsRecoveringReplica reports whether a stream is being recovered from damaged files, or waits for the nodes to decide
// on that. It also returns true if the damage notices can't be read. A quarantined replica that is simply copied from
// the other nodes doesn't count. Package catchup skips its run during a recovery.
func (s *Store) IsRecoveringReplica() bool {
	notices, err := s.notices()
	for _, n := range notices {
		if n.Held || n.PendingAction != "" || n.State == StateRestored || (n.AwaitsReplacement() && !n.OverriddenAt.IsZero()) {
			return true
		}
	}
	return err != nil
}
