package appwatch

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
)

// Applications decide how many streams and consumers they have, so the number exported per account is limited. Those
// with a problem come first, then consumers with a backlog, which an autoscaler must see. The rest are chosen by name,
// which keeps the selection stable.
const (
	maxExportedStreams   = 100
	maxExportedConsumers = 200
	maxExportedVanished  = 50
)

func streamDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, append([]string{"app_account", "stream"}, labels...), nil)
}

var (
	messagesDesc   = streamDesc("unibus_app_stream_messages", "Messages in a stream of an application account.")
	bytesDesc      = streamDesc("unibus_app_stream_bytes", "Size of one replica of a stream.")
	storedDesc     = streamDesc("unibus_app_stream_stored_total", "Messages that a stream has ever stored: its last sequence number.")
	fillDesc       = streamDesc("unibus_app_stream_fill_ratio", "How full a stream is, by max_bytes or max_msgs; 0 without these limits.")
	maxPendingDesc = streamDesc("unibus_app_stream_max_pending", "Largest backlog of undelivered messages among a stream's durable consumers.")
	conditionDesc  = streamDesc("unibus_app_stream_condition",
		"1 if a stream has this problem. The conditions full, nearly_full and unavailable are always exported. The others appear "+
			"only while they apply: losing, unmatched, silent, diverged, behind, consumer_vanished, restoring and overloaded. "+
			"The condition sites_away accompanies silent if the only silent origins are at sites that are away.", "condition")
	faultyDesc = streamDesc("unibus_app_stream_faulty_consumers",
		"Number of a stream's durable consumers that are losing messages, stalled or behind. Includes consumers that are not "+
			"exported individually.", "condition")

	pendingDesc     = streamDesc("unibus_app_consumer_pending", "Messages that a durable consumer has not delivered yet.", "consumer")
	unackedDesc     = streamDesc("unibus_app_consumer_unacked", "Delivered messages that are not acknowledged.", "consumer")
	redeliveredDesc = streamDesc("unibus_app_consumer_redelivered", "Unacknowledged messages that were delivered more than once.", "consumer")
	lostDesc        = streamDesc("unibus_app_consumer_lost_total",
		"Minimum number of messages that a consumer never finished, because it gave up on them or the stream's retention limits "+
			"deleted them.", "consumer")
	consumerConditionDesc = streamDesc("unibus_app_consumer_condition",
		"1 while a durable consumer has this problem, and absent otherwise. The conditions are losing, stalled, behind, "+
			"ahead, repeating, unavailable and vanished.", "consumer", "condition")

	omittedDesc = prometheus.NewDesc("unibus_app_account_omitted",
		"Number of streams or consumers left out of the metrics because the account has too many.", []string{"app_account", "kind"}, nil)
	ageDesc = prometheus.NewDesc("unibus_app_account_figures_age_seconds",
		"Age of the oldest cached stream and consumer statistics for an account.", []string{"app_account"}, nil)
	incompleteDesc = prometheus.NewDesc("unibus_app_account_figures_incomplete",
		"1 if an account's stream and consumer statistics are incomplete, because a node has not reported them or they are too large to read.", []string{"app_account"}, nil)
)

// Describe implements prometheus.Collector.
func (w *Watcher) Describe(to chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{
		messagesDesc, bytesDesc, storedDesc, fillDesc, maxPendingDesc, conditionDesc, faultyDesc,
		pendingDesc, unackedDesc, redeliveredDesc, lostDesc, consumerConditionDesc, omittedDesc, ageDesc, incompleteDesc,
		siteLinkedDesc, siteSinceDesc, siteInfoDesc, siteBacklogDesc, siteProblemDesc,
	} {
		to <- desc
	}
}

// Collect implements prometheus.Collector. Every node exports the statistics of the whole cluster, unless it has no
// current report from its own server.
func (w *Watcher) Collect(to chan<- prometheus.Metric) {
	stats := w.currentStats()
	if slices.Contains(stats.missingNodes, w.cfg.Node) {
		return
	}

	streams := map[bus.AppAccount][]*bus.AppStreamInfo{}
	for _, s := range stats.streams {
		streams[s.Account] = append(streams[s.Account], s)
	}
	consumers := map[bus.AppAccount][]*consumerRecord{}
	for _, c := range stats.consumers {
		if c.Durable {
			consumers[c.Account] = append(consumers[c.Account], c)
		}
	}

	out := exporter(to)
	for _, s := range stats.sites {
		out.exportSite(s.SiteStatus)
	}
	for name, account := range stats.accounts {
		out.streams(name, streams[name])
		out.exportConsumers(name, consumers[name])
		out.exportVanished(name, streams[name])
		out.gauge(incompleteDesc, oneIf(account.isIncomplete || len(account.nodesWithoutPoll) > 0 || len(stats.missingNodes) > 0), string(name))
		if !account.measuredAt.IsZero() {
			out.gauge(ageDesc, max(0, w.cfg.Now().Sub(account.measuredAt).Seconds()), string(name))
		}
	}
}

type exporter chan<- prometheus.Metric

func (e exporter) gauge(desc *prometheus.Desc, value float64, labels ...string) {
	e <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}

func (e exporter) counter(desc *prometheus.Desc, value uint64, labels ...string) {
	e <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(value), labels...)
}

// streams exports the metrics of an account's first maxExportedStreams streams, and the number left out.
func (e exporter) streams(name bus.AppAccount, worstFirst []*bus.AppStreamInfo) {
	account := string(name)
	exported := worstFirst[:min(len(worstFirst), maxExportedStreams)]
	e.gauge(omittedDesc, float64(len(worstFirst)-len(exported)), account, "streams")

	for _, s := range exported {
		stream := labelOf(s.Name)
		e.gauge(messagesDesc, float64(s.Messages), account, stream)
		e.gauge(bytesDesc, float64(s.Bytes), account, stream)
		e.counter(storedDesc, s.LastSeq, account, stream)
		e.gauge(fillDesc, float64(s.PercentFull)/100, account, stream)
		e.gauge(maxPendingDesc, float64(s.MaxPending), account, stream)

		// Export each fault that the stream has. Three conditions are also exported, as 0, when they don't apply.
		for _, condition := range conditionOrder {
			isAlwaysExported := condition == bus.AppFull || condition == bus.AppNearlyFull || condition == bus.AppUnavailable
			if hasFault := slices.Contains(s.Faults, condition); hasFault || isAlwaysExported {
				e.gauge(conditionDesc, oneIf(hasFault), account, stream, string(condition))
			}
		}
		if isSilentOnlyForAwaySites(s) { // it gets no messages only because its remote sites are disconnected
			e.gauge(conditionDesc, 1, account, stream, "sites_away")
		}

		e.gauge(faultyDesc, float64(s.LosingConsumers), account, stream, string(bus.AppLosing))
		e.gauge(faultyDesc, float64(s.StalledConsumers), account, stream, string(bus.AppStalled))
		e.gauge(faultyDesc, float64(s.BehindConsumers), account, stream, string(bus.AppBehind))
	}
}

// exportConsumers exports the metrics of an account's durable consumers. If there are more than maxExportedConsumers,
// it exports the most interesting ones. It sorts consumers in place.
func (e exporter) exportConsumers(name bus.AppAccount, consumers []*consumerRecord) {
	account := string(name)

	slices.SortFunc(consumers, compareByInterest)
	exported := consumers[:min(len(consumers), maxExportedConsumers)]
	e.gauge(omittedDesc, float64(len(consumers)-len(exported)), account, "consumers")

	for _, c := range exported {
		labels := []string{account, labelOf(c.Stream), labelOf(c.Name)}
		e.gauge(pendingDesc, float64(c.Pending), labels...)
		e.gauge(unackedDesc, float64(c.Unacked), labels...)
		e.gauge(redeliveredDesc, float64(c.Redelivered), labels...)
		e.counter(lostDesc, c.Lost, labels...)
		if c.Condition.NeedsAttention() {
			e.gauge(consumerConditionDesc, 1, append(labels, string(c.Condition))...)
		}

		// A consumer has only one Condition, and losing messages would otherwise hide a stall.
		if c.Condition == bus.AppLosing && !c.StalledSince.IsZero() {
			e.gauge(consumerConditionDesc, 1, append(labels, string(bus.AppStalled))...)
		}
	}
}

// compareByInterest orders consumers so that those most worth exporting come first.
func compareByInterest(a, b *consumerRecord) int {
	// A lower rank is a worse condition. The min gives all healthy conditions (OK, paused, idle) the same rank.
	rank := func(c *consumerRecord) int { return min(conditionRank(c.Condition), conditionRank(bus.AppOK)) }

	// First, the worse condition. Equal conditions have equal ranks, so they need no lookup.
	if a.Condition != b.Condition && rank(a) != rank(b) {
		return cmp.Compare(rank(a), rank(b))
	}

	// Then, a consumer with a backlog before one without. The size of the backlog doesn't matter.
	if hasBacklog := a.backlog() > 0; hasBacklog != (b.backlog() > 0) {
		return cmp.Compare(b.backlog(), a.backlog())
	}

	// Then by name.
	return compareNames(a, b)
}

// exportVanished exports a condition for each consumer that disappeared while it had a backlog, up to
// maxExportedVanished per account.
func (e exporter) exportVanished(name bus.AppAccount, streams []*bus.AppStreamInfo) {
	remaining := maxExportedVanished
	for _, s := range streams {
		for _, v := range s.Vanished[:min(len(s.Vanished), remaining)] {
			e.gauge(consumerConditionDesc, 1, string(name), labelOf(s.Name), labelOf(v.Name), "vanished")
			remaining--
		}
	}
}

// labelOf returns name as a metric label value. Labels end up in alerts, so it quotes a name that could control a
// terminal or hide text. It also quotes a name that already looks escaped, which could otherwise equal the quoted form
// of another name. Two identical series would fail the whole scrape.
func labelOf(name string) string {
	for character, isSafe := range bus.Characters(name) {
		if !isSafe || character == `\` {
			return strconv.QuoteToASCII(name)
		}
	}
	return name
}

func oneIf(isTrue bool) float64 {
	if isTrue {
		return 1
	}
	return 0
}
