package control_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

func TestEveryCallHasARule(t *testing.T) {
	seen := map[protoreflect.Name]bool{}
	for _, row := range control.Rows() {
		if !row.HasRule || seen[row.Name()] {
			t.Errorf("%s needs a row in rules.go, and a name that no other service has", row.FullName())
		}
		seen[row.Name()] = true
	}
}

// textFields returns the fields of a message that take text, by their paths.
func textFields(m protoreflect.MessageDescriptor, prefix string) map[string]protoreflect.FieldDescriptor {
	all := map[string]protoreflect.FieldDescriptor{}
	for i := range m.Fields().Len() {
		switch f := m.Fields().Get(i); f.Kind() {
		case protoreflect.MessageKind:
			maps.Copy(all, textFields(f.Message(), prefix+string(f.Name())+"."))
		case protoreflect.StringKind, protoreflect.BytesKind:
			all[prefix+string(f.Name())] = f
		}
	}
	return all
}

// requestOf returns a request of the tenant acme for its own things. If path is not "", that field has the text instead.
func requestOf(row control.Row, path, text string) object {
	texts, req, described := maps.Clone(row.Names), object{}, textFields(row.Input(), "")
	if row.Name() == "RestoreBackup" {
		texts["volume"] = "acme/new"
	}
	if path != "" {
		texts[path] = text
	}
	for path, text := range texts {
		var value any = text
		if described[path].IsList() {
			value = []string{"acme/db@new", text}
		}
		if outer, inner, nested := strings.Cut(path, "."); !nested {
			req[path] = value
		} else if within, exists := req[outer].(object); exists {
			within[inner] = value
		} else {
			req[outer] = object{inner: value}
		}
	}
	return req
}

// fill gives a tenant one of everything, and returns the ids of those things.
func (s site) fill(tenant string) (ids []string) {
	c, nas := s.caller(pki.Tenant, tenant), object{"name": "nas"}
	ids = append(ids, fmt.Sprint(c.create(tenant+"/db", 1)["id"]), fmt.Sprint(c.create(tenant+"/gone", 1)["id"]))
	c.must("RemoveVolume", object{"name": tenant + "/gone"})
	c.must("CreateSnapshots", object{"names": []string{tenant + "/db@s"}})
	c.must("AllowClient", object{"client": tenant + ".vm", "volume": tenant + "/db"})
	c.must("SetSchedule", object{"volume": tenant + "/", "every_ns": 1000 * time.Hour, "keep_last": 1})
	done := c.must("CreateBackup", object{"place": nas, "volume_or_snapshot": tenant + "/db@s"})
	return append(ids, done["id"].(string), path.Base(done["result_json"].(object)["name"].(string)))
}

// state describes all that a call might change.
func (s site) state() (all string) {
	for _, name := range []string{"ListVolumes", "ListSnapshots", "ListRecycled", "ListPermissions", "ListSchedules", "ListTasks", "ListTargets", "ListBackupTargets", "ListMirrors", "GetKeyStatus"} {
		all += fmt.Sprintln(s.admin.must(name, nil))
	}
	for _, tenant := range []string{"acme", "rival"} {
		all += fmt.Sprintln(s.admin.must("ListBackups", object{"place": object{"name": "nas:" + tenant}}))
	}
	return all + fmt.Sprintln(s.admin.must("GetView", object{"name": "tenants", "query": "fresh"}))
}

func TestTenantReachesNothingOfAnother(t *testing.T) {
	control.LiftRateLimit(t)
	s := startSite(t)
	s.fill("acme")
	foreign := append(s.fill("rival"),
		"rival", "rival/", "rival/db", "/rival/db", "rival/db@s", "rival/gone", "rival/new", "rival/db/latest", "rival.vm", "nas:rival", "acme2/db",
		"acme/../rival/db", "acme/../rival/db@s", "acme/../rival/db/latest", "../rival/db", "//rival/db", "nas:acme/../rival")
	s.admin.must("CloneVolume", object{"source": "rival/db@s", "name": "acme/gift"})
	s.admin.must("RestoreBackup", object{"place": object{"name": "nas:rival"}, "backup": "rival/db/latest", "volume": "acme/restored"})
	s.admin.must("AllowClient", object{"client": "rival.vm", "volume": "acme/gift"})
	acme, before := s.caller(pki.Tenant, "acme.ci"), s.state()
	for _, row := range control.Rows() {
		name := string(row.Name())
		if !row.ForTenants {
			acme.refused(http.StatusForbidden, "DENIED", name, nil)
			continue
		}
		for path := range textFields(row.Input(), "") {
			for _, text := range foreign {
				status, said := acme.call(name, requestOf(row, path, text))
				_, isName := row.Names[path]
				if strings.Contains(strings.ReplaceAll(said, text, ""), "rival") || isName && status != http.StatusNotFound || status == http.StatusOK {
					t.Errorf("%s with %s %q: %d %s", name, path, text, status, said)
				}
			}
		}
	}
	if after := s.state(); after != before {
		t.Errorf("the calls have changed\n%s\nto\n%s", before, after)
	}

	_, unknown := s.admin.view("nothing")
	views := append(regexp.MustCompile(`[a-z-]+`).FindAllString(unknown, -1), "promised", "log", "settings", "metrics", "goroutines")
	for _, view := range views {
		for _, query := range []string{"", "volume=acme/gift", "volume=acme/restored", "volume=rival/db", "directory=rival", "directory=/", "search=rival", "fresh&limit=0"} {
			s.admin.view(view + "?fresh") // fills the caches
			if _, said := acme.view(view + "?" + query); strings.Contains(said, "rival") {
				t.Errorf("the view %s?%s says %s", view, query, said)
			}
		}
	}
	for view, shows := range map[string]string{"volumes": "acme/gift", "events": "tenant acme", "tasks": "acme/db@s", "recycled": "acme/gone", "overview": "Healthy, with 4 volumes"} {
		if _, said := acme.view(view); !strings.Contains(said, shows) {
			t.Errorf("the view %s lacks %q: %s", view, shows, said)
		}
	}
	for _, row := range control.Rows() { // The requests above have failed only by their foreign names.
		if row.ForTenants && row.Name() != "GetStatus" && row.Name() != "GetView" {
			if status, said := acme.call(string(row.Name()), requestOf(row, "", "")); status == http.StatusForbidden || strings.Contains(said, "reaches only") || strings.Contains(said, "rival") {
				t.Errorf("%s with the tenant's own names: %d %s", row.Name(), status, said)
			}
		}
	}
}

func TestRolesAndTheGatewaysMachine(t *testing.T) {
	s := startSite(t)
	viewer, nobody := s.caller(pki.Viewer, "eye"), s.callerWith(&tls.Config{InsecureSkipVerify: true})
	before := s.state()
	for _, row := range control.Rows() {
		name := string(row.Name())
		nobody.refused(http.StatusForbidden, "needs a certificate", name, nil)
		if status, said := viewer.call(name, nil); (status == http.StatusForbidden) == row.ForViewers {
			t.Errorf("%s as a viewer: %d %s", name, status, said)
		}
		if !row.Remote {
			s.admin.refused(http.StatusForbidden, "the gateway's own machine", name, nil)
		} else if row.Input().Fields().ByName("place") != nil {
			s.admin.refused(http.StatusForbidden, "only by the name of a target", name, object{"place": object{"url": "/etc"}})
		}
	}
	if after := s.state(); after != before {
		t.Errorf("a viewer has changed\n%s\nto\n%s", before, after)
	}
	for _, view := range []string{"log", "settings", "goroutines"} {
		s.admin.refused(http.StatusNotFound, "no view", "GetView", object{"name": view})
	}
	if status, _ := s.admin.send(http.MethodPost, "/api/v1/call/RemoveTenant", "text/plain", []byte(`{"name":"acme"}`)); status != http.StatusBadRequest {
		t.Errorf("a form that another site has a browser send gets %d", status)
	}
	s.admin.refused(http.StatusBadRequest, "at most 65536 bytes", "GetVolume", object{"name": strings.Repeat("x", 1<<16)})
	s.caller(pki.Tenant, "ghost").refused(http.StatusForbidden, "does not exist", "ListVolumes", nil)
}

func TestRevocationAndRemovalEndAnOpenConnection(t *testing.T) {
	s := startSite(t)
	acme, rival := s.caller(pki.Tenant, "acme"), s.caller(pki.Tenant, "rival")
	acme.must("ListVolumes", nil)
	rival.must("ListVolumes", nil)
	s.admin.must("RemoveTenant", object{"name": "rival"})
	rival.refused(http.StatusForbidden, "does not exist", "ListVolumes", nil)
	s.admin.refused(http.StatusConflict, "--revive", "SetTenant", object{"name": "rival"})
	s.admin.must("SetTenant", object{"name": "rival", "revive": true})
	rival.must("ListVolumes", nil)

	testkit.Must(t, pki.Revoke("tls", "acme", false))
	poll.Wait{Every: 100 * time.Millisecond, Limit: time.Minute}.Until(t, "the revocation", func() bool {
		_, said := acme.call("ListVolumes", nil)
		return strings.Contains(said, "revoked")
	})
}

func TestTenantsFloodIsRefusedAndLeavesOthersAlone(t *testing.T) {
	s := startSite(t)
	acme, second, rival := s.caller(pki.Tenant, "acme"), s.caller(pki.Tenant, "acme.ci"), s.caller(pki.Tenant, "rival")
	turn := 0
	soon.Until(t, "a refusal", func() bool {
		turn++
		status, _ := []caller{acme, second}[turn%2].call("Check", nil)
		return status == http.StatusTooManyRequests
	})
	rival.must("ListVolumes", nil)
	command := admin.Gateway{Address: s.address, TLSDir: "acme", Timeout: time.Minute}
	testkit.Must(t, command.Ask(t.Context(), func(ctx context.Context, gw *control.Client) (err error) {
		for i := 0; i < 10 && err == nil; i++ { // A command waits for its turn.
			_, err = gw.Volumes(ctx, "acme")
		}
		return err
	}))
}

func TestTenantsBackupsAreARepositoryOfTheirOwn(t *testing.T) {
	s := startSite(t)
	s.fill("acme")
	acme, nas := s.caller(pki.Tenant, "acme.ci"), object{"name": "nas"}
	s.admin.create("other", 1)
	s.admin.refused(http.StatusBadRequest, "only volumes below its directory", "CreateBackup", object{"place": object{"name": "nas:acme"}, "volume_or_snapshot": "other"})
	s.admin.must("CreateBackup", object{"place": nas, "volume_or_snapshot": "other"})
	s.admin.must("PruneBackups", object{"place": nas, "all_clusters": true})
	s.admin.must("VerifyBackups", object{"place": nas, "data": true})
	if _, err := os.Stat("nas/tenants/acme"); err != nil {
		t.Error(err)
	}
	acme.must("RestoreBackup", object{"place": nas, "backup": "acme/db/latest", "volume": "acme/copy"})
	soon.Until(t, "the restored volume to have the directory's schedule", func() bool {
		return strings.Contains(fmt.Sprint(acme.must("ListSchedules", object{"volume": "acme/copy"})), "inherited:true")
	})

	s.admin.must("SetTenant", object{"name": "acme", "quota_bytes": 3 << 20})
	acme.fails("create volume.*the quota of acme", "RestoreBackup", object{"place": nas, "backup": "acme/db/latest", "volume": "acme/more"})
}

func TestVerifyAndPruneOfATargetCoverItsTenants(t *testing.T) {
	s := startSite(t)
	testkit.Must(t, os.WriteFile("disk.raw", bytes.Repeat([]byte{1}, 1<<20), 0o600))
	for _, tenant := range []string{"acme", "rival"} {
		_, err := admin.Import(t.Context(), admin.Gateway{Address: "unix:control.sock", Timeout: time.Minute},
			admin.ImportOptions{Source: "disk.raw", Volume: backend.VolumeSpec{Name: tenant + "/db"}})
		testkit.Must(t, err)
		s.admin.must("CreateBackup", object{"place": object{"name": "nas:" + tenant}, "volume_or_snapshot": tenant + "/db"})
	}
	s.admin.must("RemoveTenant", object{"name": "rival"})
	nas := object{"place": object{"name": "nas"}}
	if advice := fmt.Sprint(s.admin.must("ListBackups", nas)["advice"]); !strings.Contains(advice, "nas:acme, nas:rival") {
		t.Errorf("the list advises %q", advice)
	}
	s.admin.refused(http.StatusNotFound, "their own: nas:rival", "RestoreBackup", object{"place": nas["place"], "backup": "rival/db/latest", "volume": "back"})
	if result := fmt.Sprint(s.admin.must("VerifyBackups", nas)); !strings.Contains(result, "backups:2") {
		t.Errorf("verified: %s", result)
	}
	s.admin.must("RemoveBackup", object{"place": object{"name": "nas:acme"}, "backup": "acme/db/latest"})
	if result := fmt.Sprint(s.admin.must("PruneBackups", nas)); strings.Contains(result, "objects:0") {
		t.Errorf("pruned: %s", result)
	}

	testkit.Must(t, os.Rename("nas/tenants/acme", "lost"))
	s.admin.fails("nas:acme: .* the repository is lost", "VerifyBackups", nas)
	s.admin.awaitOverview("degraded", "backup-failing")
	testkit.Must(t, os.Rename("nas/tenants/rival/packs", "packs"))
	s.admin.fails("nas:acme: .*nas:rival: .*1 of 1 backups are damaged", "VerifyBackups", nas)

	s.admin.must("SetTenant", object{"name": "rival", "revive": true})
	rival := s.caller(pki.Tenant, "rival")
	rival.fails("1 of 1 backups are damaged", "VerifyBackups", nas)
	rival.awaitOverview("degraded", "nas has the problem backup-failing")
	testkit.Must(t, errors.Join(os.Rename("lost", "nas/tenants/acme"), os.Rename("packs", "nas/tenants/rival/packs")))
	s.admin.must("VerifyBackups", nas)
	s.admin.awaitOverview("healthy", "")
}

func TestRepeatedCreationFindsItsVolumeAtTheQuota(t *testing.T) {
	s := startSite(t)
	acme := s.caller(pki.Tenant, "acme")
	s.admin.must("SetTenant", object{"name": "acme", "volumes": 1})
	acme.create("acme/db", 1)
	acme.refused(http.StatusConflict, "EXISTS", "CreateVolume", object{"name": "acme/db", "size_bytes": 1 << 20})
}

func TestTenantCannotMarkAVolumeAsUnfinished(t *testing.T) {
	acme := startSite(t).caller(pki.Tenant, "acme")
	acme.create("acme/db", 1)
	for _, name := range []string{"acme/partial-restore-x", "acme/db.partial-overwrite"} {
		acme.refused(http.StatusBadRequest, "unfinished", "CreateVolume", object{"name": name, "size_bytes": 1 << 20})
		acme.refused(http.StatusBadRequest, "unfinished", "RenameVolume", object{"name": "acme/db", "new_name": name})
	}
}

func TestTenantGetsNoVolumeThatTheClientOfAnotherMayUse(t *testing.T) {
	s := startSite(t)
	rule := func(client, volume string) object { return object{"client": client, "volume": volume} }
	id := fmt.Sprint(s.admin.create("old", 1)["id"])
	s.admin.must("AllowClient", rule("acme.vm", "old"))
	s.admin.must("AllowClient", rule("backup", "/"))
	s.admin.must("AllowClient", rule("rival.vm", "old"))
	const cure = "volume disallow old --client rival.vm"
	s.admin.refused(http.StatusConflict, cure, "RenameVolume", object{"name": "/old", "new_name": "/acme/new"})
	s.admin.must("RemoveVolume", object{"name": "old"})
	s.admin.refused(http.StatusConflict, cure, "RecoverVolume", object{"id_or_name": "old", "new_name": "acme/new"})
	s.admin.refused(http.StatusConflict, cure, "RecoverVolume", object{"id_or_name": id, "new_name": "acme/new"})
	s.admin.must("RecoverVolume", object{"id_or_name": id, "new_name": "plain/old"})
	s.admin.must("RenameVolume", object{"name": "plain/old", "new_name": "old"})
	s.admin.must("DisallowClient", rule("rival.vm", "old"))
	s.admin.must("RenameVolume", object{"name": "old", "new_name": "acme/new"})

	s.admin.must("AllowClient", rule("rival.vm", "acme/"))
	if _, said := s.caller(pki.Tenant, "acme").call("ListPermissions", nil); !strings.Contains(said, "(another client)") || strings.Contains(said, "rival") {
		t.Errorf("the tenant sees %s", said)
	}
}

func TestTenantKeepsATargetThatItsSchedulesUse(t *testing.T) {
	s := startSite(t)
	s.admin.must("SetSchedule", object{"volume": "acme/", "target": "nas:acme", "every_ns": 1000 * time.Hour, "keep_last": 1})
	s.admin.refused(http.StatusConflict, "volume schedule rm acme/ --to nas:acme", "SetTenant", object{"name": "acme", "backup_to": ""})
	s.admin.must("SetTenant", object{"name": "acme", "backup_to": "nas"})
	s.admin.must("SetTenant", object{"name": "rival", "backup_to": ""})
	s.admin.must("RemoveSchedule", object{"volume": "acme/", "target": "nas:acme"})
	s.admin.must("SetTenant", object{"name": "acme", "backup_to": ""})
}

func TestTenantLearnsOfALostBackupDiskAndUsesItsReplacement(t *testing.T) {
	s := startSite(t)
	acme, rival := s.caller(pki.Tenant, "acme"), s.caller(pki.Tenant, "rival")
	s.admin.refused(http.StatusConflict, "the tenant acme uses it", "RemoveBackupTarget", object{"name": "nas"})
	acme.create("acme/db", 1)
	testkit.Must(t, os.RemoveAll("nas"))
	acme.must("SetSchedule", object{"volume": "acme/db", "target": "nas", "every_ns": time.Hour, "keep_last": 1})
	acme.awaitOverview("degraded", "acme/db has the problem")
	if _, said := rival.view("overview"); !strings.Contains(said, `"state":"healthy"`) || strings.Contains(said, "acme") {
		t.Errorf("another tenant sees %s", said)
	}
	s.addTarget("nas")
	acme.must("CreateBackup", object{"place": object{"name": "nas"}, "volume_or_snapshot": "acme/db"})
}

func TestScheduleAtTheQuotaRemovesWhatHasExpired(t *testing.T) {
	s := startSite(t)
	acme := s.caller(pki.Tenant, "acme")
	s.admin.refused(http.StatusNotFound, "no tenant", "SetSchedule", object{"volume": "acne/", "every_ns": time.Hour, "keep_last": 1})
	acme.create("acme/db", 1)
	count := func() int { return len(s.admin.must("ListSnapshots", nil)["volumes"].([]any)) }
	schedule := func(keep int) { // A new schedule takes a turn at once.
		acme.call("RemoveSchedule", object{"volume": "acme/db"})
		acme.must("SetSchedule", object{"volume": "acme/db", "every_ns": 1000 * time.Hour, "keep_last": keep})
	}
	slowly := poll.Wait{Every: 20 * time.Millisecond, Limit: time.Minute}
	schedule(2)
	slowly.Until(t, "the first snapshot", func() bool { return count() == 1 })
	time.Sleep(time.Second) // The name of a snapshot has its second.
	schedule(2)
	slowly.Until(t, "the second snapshot", func() bool { return count() == 2 })
	time.Sleep(time.Second)
	s.admin.must("SetTenant", object{"name": "acme", "snapshots": 2})
	schedule(1)
	slowly.Until(t, "room for the next turn", func() bool { return count() == 1 })
}

func TestVolumesFollowTheSchedulesOfTheirDirectory(t *testing.T) {
	s := startSite(t)
	acme := s.caller(pki.Tenant, "acme")
	set := func(volume string, keep int) {
		acme.must("SetSchedule", object{"volume": volume, "every_ns": 1000 * time.Hour, "keep_last": keep})
	}
	expect := func(want string) {
		t.Helper()
		got := ""
		for _, one := range acme.must("ListSchedules", nil)["json"].([]any) {
			got += fmt.Sprint(one.(object)["volume"], "=", one.(object)["keep_last"], " ")
		}
		if got != want {
			t.Errorf("the schedules are %q, want %q", got, want)
		}
	}
	acme.create("acme/old", 1)
	acme.create("acme/own", 1)
	set("acme/own", 9)
	set("acme/", 1)
	acme.create("acme/sub/new", 1)
	s.admin.create("rival/other", 1)
	expect("acme/=1 acme/old=1 acme/own=9 acme/sub/new=1 ")
	set("acme/", 2)
	set("acme/old", 8)
	expect("acme/=2 acme/old=8 acme/own=9 acme/sub/new=2 ")
	acme.refused(http.StatusBadRequest, "that of the directory acme/", "RemoveSchedule", object{"volume": "acme/sub/new"})
	acme.must("RemoveSchedule", object{"volume": "acme/own"})
	expect("acme/=2 acme/old=8 acme/own=2 acme/sub/new=2 ")
	acme.must("RemoveSchedule", object{"volume": "acme/"})
	expect("acme/old=8 ")
}

func TestEveryUsedByteBelongsToOneDirectory(t *testing.T) {
	s := startSite(t)
	gw := admin.Gateway{Address: "unix:control.sock", Timeout: time.Minute}
	testkit.Must(t, os.WriteFile("disk.raw", bytes.Repeat([]byte{1}, 1<<20), 0o600))
	var each int64
	for _, name := range []string{"acme/db", "acme/gone", "rival/base", "other/db", "top"} {
		_, err := admin.Import(t.Context(), gw, admin.ImportOptions{Source: "disk.raw", Volume: backend.VolumeSpec{Name: name}})
		testkit.Must(t, err)
		each, _ = s.admin.must("GetUsage", object{"name": name})["allocated_bytes"].(json.Number).Int64()
	}
	s.admin.must("RemoveVolume", object{"name": "acme/gone"})
	s.admin.must("CloneVolume", object{"source": "rival/base", "name": "acme/clone"})
	s.admin.must("RemoveVolume", object{"name": "rival/base", "purge": true})
	var list []monitor.Tenant
	testkit.Must(t, gw.View(t.Context(), "tenants", url.Values{"fresh": {"1"}, "measure": {"1"}}, &list))
	got := ""
	for _, one := range list {
		got += fmt.Sprintf("%s: %d promised, %d used, %d recycled; ", one.Name, one.PromisedBytes>>20, (one.UsedBytes+each/2)/each, (one.RecycledBytes+each/2)/each)
	}
	if want := "acme: 3 promised, 2 used, 1 recycled; rival: 1 promised, 1 used, 1 recycled; : 2 promised, 2 used, 0 recycled; "; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestDirectoryThatTheClientOfAnotherMayUseBecomesNoTenant(t *testing.T) {
	s := startSite(t)
	s.admin.create("web/db", 1)
	s.admin.must("AllowClient", object{"client": "web.vm", "volume": "web/db"})
	s.admin.must("AllowClient", object{"client": "backup", "volume": "/"})
	for _, name := range []string{"web/db", "web/"} {
		rule := object{"client": "rival.vm", "volume": name}
		s.admin.must("AllowClient", rule)
		s.admin.refused(http.StatusConflict, "volume disallow "+name+" --client rival.vm", "SetTenant", object{"name": "web"})
		s.admin.must("DisallowClient", rule)
	}
	s.admin.must("SetTenant", object{"name": "web"})
	s.admin.must("AllowClient", object{"client": "backup", "volume": "web/db"})
	s.admin.must("SetTenant", object{"name": "web", "volumes": 5})
}
