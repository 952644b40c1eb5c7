package balance

import "slices"

// ledStream is a stream with its current leader and its planned leader.
type ledStream struct {
	account, name string // as nats-server knows them
	leader        string
	candidates    []string // the leader, and its current followers
	target        string   // the node that should lead it
}

// planLeaders sets each stream's target, the node that should lead it. It first spreads the streams of each account
// over the nodes, because one account may have all the load, and then evens out the totals. Streams that are already
// balanced keep their leader.
func planLeaders(streams []*ledStream, nodes []string) {
	byAccount := map[string][]*ledStream{}
	for _, s := range streams {
		s.target = s.leader
		byAccount[s.account] = append(byAccount[s.account], s)
	}

	for _, accountStreams := range byAccount {
		spread(accountStreams, nodes, func(*ledStream, string) bool { return true })
	}
	spread(streams, nodes, func(s *ledStream, to string) bool {
		leads := countTargets(byAccount[s.account])
		return leads[s.target] > leads[to] // any other move would make the stream's own account uneven again
	})
}

// spread evens out how many streams each node is to lead. A stream's target is its planned leader. spread repeatedly
// moves a stream's target to a node that has a current replica and leads at least two fewer streams, always choosing
// the biggest such gap. mayMove can veto a move.
func spread(streams []*ledStream, nodes []string, mayMove func(s *ledStream, to string) bool) {
	leads := countTargets(streams)
	for {
		var best *ledStream
		bestNode, bestGap := "", 1
		for _, s := range streams {
			for _, node := range nodes {
				if gap := leads[s.target] - leads[node]; gap > bestGap && slices.Contains(s.candidates, node) && mayMove(s, node) {
					best, bestNode = s, node
					bestGap = gap
				}
			}
		}

		if best == nil {
			return
		}
		leads[best.target]--
		leads[bestNode]++
		best.target = bestNode
	}
}

// countTargets returns how many of the streams each node is planned to lead.
func countTargets(streams []*ledStream) map[string]int {
	leads := map[string]int{}
	for _, s := range streams {
		leads[s.target]++
	}
	return leads
}
