package watchcmd

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/natsperm"
)

// This file chooses the nats CLI commands that `stream show` suggests, by what its reader is allowed to do.

// natsCommandAdvice says how the user me can read the messages of stream s, and change it if it needs that.
func natsCommandAdvice(s bus.AppStreamInfo, me bus.UserDetail) (lines []string) {
	grant, isGranted := cmdutil.FindGrant(me.Grants, s.Account)
	switch {
	case !isGranted && me.Role == bus.Admin:
		grant.Mode = bus.AccountFull
		lines = append(lines, "To read or change it, first give yourself access: "+
			bus.Command("unibusctl account grant %s %s --expires 1h", s.Account, me.Handle))
	case !isGranted:
		return []string{"To read or change it, you need access to the account."}
	}

	permissions := natsperm.ForCredential(grant.AccountRights)
	mayCall := func(api string) bool {
		return natsperm.Decide(permissions, bus.SubjectUse{Publish: true, Subject: "$JS.API." + api}).Allowed
	}

	natsContext := "unibus-" + string(s.Account)
	if read := natsReadCommand(s, mayCall); read != "" {
		lines = append(lines,
			"The web UI shows its messages. To use the nats CLI instead, first run: "+bus.Command("unibusctl account context %s", s.Account),
			"Then: "+bus.Command("nats --context %s %s", natsContext, bus.ShellLiteral(read)))
	}

	edits := streamEditAdvice(s, natsContext)
	if len(edits) > 0 && !mayCall("STREAM.UPDATE."+s.Name) {
		return append(lines, "To change its limits or replicas, ask someone with full access to the account.")
	}
	return append(lines, edits...)
}

// natsReadCommand returns the arguments of the nats CLI command that reads this kind of stream, or "" if mayCall allows
// none. mayCall takes a subject of the JetStream API without its prefix.
func natsReadCommand(s bus.AppStreamInfo, mayCall func(api string) bool) string {
	mayCreateConsumers := mayCall("CONSUMER.CREATE." + s.Name + ".any")
	bucket, isBucket := strings.CutPrefix(s.Name, "KV_")
	switch {
	case mayCreateConsumers && isBucket:
		return bus.Command("kv ls -- %s", bucket)
	case mayCreateConsumers && s.Retention == "limits": // stream view fails on a work queue without allow_direct
		return bus.Command("stream view -- %s", s.Name)
	case mayCall("STREAM.MSG.GET." + s.Name):
		return bus.Command("stream get -- %s %s", s.Name, fmt.Sprint(max(s.FirstSeq, 1)))
	}
	return ""
}

// streamEditAdvice says how to change a stream that is at its limit or overloaded.
func streamEditAdvice(s bus.AppStreamInfo, natsContext string) (lines []string) {
	if slices.Contains(s.Faults, bus.AppFull) || slices.Contains(s.Faults, bus.AppNearlyFull) {
		lines = append(lines, "To raise its limit: "+bus.Command("nats --context %s stream edit %s -- %s", natsContext, nearestLimitFlag(s), s.Name))
	}
	if slices.Contains(s.Faults, bus.AppOverloaded) && s.Replicas == 1 && !s.Memory {
		lines = append(lines, scaleUpAdvice(natsContext, s.Name, s.Retention)...)
	}
	return lines
}
