package change_test

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// A preview changes nothing, fails as the real request does, and shows the access that the request then gives.
func TestPreviewGrantAgreesWithStore(t *testing.T) {
	inOneHour := new(startTime.Add(time.Hour))
	full := &bus.AccountRights{Mode: bus.AccountFull}
	denyOrders := &bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{"orders.>"}}}
	requests := []bus.GrantChange{
		{Rights: &bus.AccountRights{Mode: bus.AccountSubscribeOnly}},
		{Rights: full, Expires: true, ExpiresAt: inOneHour, Temporary: true},
		{Rights: denyOrders, Amend: true},
		record.GrantExactly(bus.ReadOnlyRights()),
		{MaxConnections: new(bus.ConnectionLimit(2))},
		{FollowGroups: true}, // rejected, because the user has no single sign-on
	}

	s := newWorkloadSite(t)
	store := s.cluster.Store
	for i, request := range requests {
		oldRecord, _, _ := store.State().User(s.machine)
		preview, previewErr := store.PreviewGrant(shop, s.machine, request)
		if record, _, _ := store.State().User(s.machine); !reflect.DeepEqual(record, oldRecord) {
			t.Fatalf("request %d: the preview has changed the user", i)
		}

		_, err := store.GrantAccount(t.Context(), shop, s.machine, request)
		if fmt.Sprint(previewErr) != fmt.Sprint(err) || (err != nil) != request.FollowGroups {
			t.Fatalf("request %d: the preview says %v, and the Store %v", i, previewErr, err)
		}
		if err != nil {
			continue
		}

		record, _, _ := store.State().User(s.machine)
		periods := record.GrantPeriods(shop, store.State().Now)
		if len(periods) != len(preview.After) {
			t.Fatalf("request %d: the preview has %d periods, and the record %d", i, len(preview.After), len(periods))
		}
		for j, period := range periods {
			shown := preview.After[j]
			if !shown.Rights.Equal(period.AccountRights) || shown.MaxConnections != period.MaxConnections ||
				!reflect.DeepEqual(shown.ExpiresAt, period.ExpiresAt) {
				t.Errorf("request %d, period %d: the preview has %+v, and the record %+v", i, j, shown, period)
			}
		}
	}
}

// The preview of a membership includes the role that follows a temporary one, and fails as the request would.
func TestPreviewMember(t *testing.T) {
	s := newWorkloadSite(t)
	store := s.cluster.Store
	root, _, _ := store.State().Find("root")
	s.must(store.CreateRoom(t.Context(), "ops", root.Key, bus.RoomOptions{}))
	s.must(store.SetMember(t.Context(), "ops", s.machine, bus.Reader))

	inOneHour := new(startTime.Add(time.Hour).UTC())
	promotion := bus.MemberGrant{Role: bus.Writer, ExpiresAt: inOneHour}
	promoted := []bus.AccessPeriod{{Role: bus.Writer, ExpiresAt: inOneHour}, {Role: bus.Reader, From: inOneHour}}
	want := bus.AccessPreview{
		Handle: "billing", Room: "ops", Before: []bus.AccessPeriod{{Role: bus.Reader}}, After: promoted,
	}
	if got, err := store.PreviewMember("ops", s.machine, promotion); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("a promotion: got %+v, %v", got, err)
	}

	s.must(store.AdmitMember(t.Context(), "ops", s.machine, promotion))
	if got, err := store.PreviewMember("ops", s.machine, bus.MemberGrant{Role: bus.Writer}); !isUnnamedAccess(err) {
		t.Errorf("a permanent role: got %+v, %v", got, err)
	}
}

// A plan's preview writes nothing. Each change sees the earlier ones, and is judged by the rules of the real change.
func TestPreviewPlanRunsOnACopy(t *testing.T) {
	s := newWorkloadSite(t)
	store, ann := s.cluster.Store, record.RandomPublicKey()
	recordsBefore := len(s.cluster.Records(stream.Users)) + len(s.cluster.Records(stream.Handles))
	machineBefore, _, _ := store.State().User(s.machine)

	preview, err := store.PreviewPlan(t.Context(), bus.PlanRequest{Users: []bus.UserKey{ann, s.machine}, Changes: []bus.PlannedChange{
		{Action: bus.PlanAddUser, User: ann, Handle: "ann", Role: bus.Member},
		{Action: bus.PlanCreateRoom, User: ann, Room: "lab"},
		{Action: bus.PlanAdmitMember, User: s.machine, Room: "lab", Member: &bus.MemberGrant{Role: bus.Reader}},
		{Action: bus.PlanRevokeUser, User: s.machine},
		{Action: bus.PlanResumeUser, User: s.machine},
	}})
	if err != nil {
		t.Fatal(err)
	}

	joins := []bus.MembershipDiff{{Room: "lab", After: bus.MembershipTerms{Role: bus.Reader}}}
	if got := preview.Changes[2].Effects[0].Rooms; !reflect.DeepEqual(got, joins) {
		t.Errorf("the new member's rooms change by %+v", got)
	}
	if !strings.Contains(preview.Changes[4].Rejected, "revoked") {
		t.Errorf("resuming a revoked user: %+v", preview.Changes[4])
	}
	if len(preview.Users) != 2 || preview.Users[0].LosesAccess || !preview.Users[1].LosesAccess {
		t.Errorf("the outcomes are %+v", preview.Users)
	}

	machine, _, _ := store.State().User(s.machine)
	_, _, hasAnn := store.State().User(ann)
	records := len(s.cluster.Records(stream.Users)) + len(s.cluster.Records(stream.Handles))
	if hasAnn || records != recordsBefore || !reflect.DeepEqual(machine, machineBefore) {
		t.Error("the preview has changed the cluster")
	}
}
