// Checks the operator's tables with the libraries that Kubernetes, Flux and Argo CD use.
package oracles

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/robfig/cron/v3"
	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/cli-utils/pkg/kstatus/status"
	"sigs.k8s.io/yaml"
)

type object = map[string]any

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile("../../../" + path)
	must(t, err)
	return strings.TrimSpace(string(text))
}

func TestSchedulesAreThoseOfACronJob(t *testing.T) {
	for line := range strings.SplitSeq(read(t, "operator/tests/golden/schedules.txt"), "\n") {
		text, expected, _ := strings.Cut(line, " => ")
		times := []string{"invalid"}
		if schedule, err := cron.ParseStandard(text); err == nil {
			times = nil
			for at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC); len(times) < 4; {
				at = schedule.Next(at)
				times = append(times, at.Format("06-01-02T15:04"))
			}
		}
		if found := strings.Join(times, " "); found != expected {
			t.Errorf("%s => %s", text, found)
		}
	}
}

func TestFluxAndArgoAgreeOnEveryReason(t *testing.T) {
	var patch struct{ Data map[string]string }
	must(t, yaml.Unmarshal([]byte(read(t, "charts/millrace/argocd/health.yaml")), &patch))
	words := map[status.Status]string{
		status.CurrentStatus:    "Healthy",
		status.InProgressStatus: "Progressing",
		status.FailedStatus:     "Degraded",
	}
	for line := range strings.SplitSeq(read(t, "operator/tests/golden/health.txt"), "\n") {
		fields := strings.Fields(line)
		for _, kind := range []string{"BrokerCluster", "BrokerBackup", "ClusterLink", "Queue", "QueuePolicy", "Topic"} {
			script := patch.Data["resource.customizations.health.millrace.dev_"+kind]
			// The operator has not seen the second generation.
			for generation, expected := range map[int64]string{1: fields[0], 2: "Progressing"} {
				it := resource(kind, generation, fields[1:])
				flux, err := status.Compute(&unstructured.Unstructured{Object: it})
				must(t, err)
				ofFlux := expected
				if fields[1] == "Ready=False/Hibernated" {
					// kstatus knows no resource that is at rest and not ready.
					ofFlux = "Progressing"
				}
				if argo := run(t, script, it); argo != expected || words[flux.Status] != ofFlux {
					t.Errorf("%s %d, %s: %s, %s", kind, generation, line, flux.Status, argo)
				}
			}
		}
	}
}

// resource has conditions that are written TYPE=STATUS/REASON.
func resource(kind string, generation int64, written []string) object {
	var all []any
	for _, text := range written {
		name, rest, _ := strings.Cut(text, "=")
		truth, reason, _ := strings.Cut(rest, "/")
		all = append(all, object{"type": name, "status": truth, "reason": reason, "message": ""})
	}
	return object{
		"apiVersion": "millrace.dev/v1alpha1",
		"kind":       kind,
		"metadata":   object{"generation": generation},
		"status":     object{"observedGeneration": int64(1), "conditions": all},
	}
}

// run gives the script only Lua's base library, since Argo CD withholds most others.
func run(t *testing.T, script string, it object) string {
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	defer state.Close()
	lua.OpenBase(state)
	state.SetGlobal("obj", convert(state, it))
	must(t, state.DoString(script))
	return state.GetField(state.Get(-1), "status").String()
}

func convert(state *lua.LState, value any) lua.LValue {
	table := state.NewTable()
	switch value := value.(type) {
	case string:
		return lua.LString(value)
	case int64:
		return lua.LNumber(value)
	case []any:
		for _, item := range value {
			table.Append(convert(state, item))
		}
	case object:
		for key, item := range value {
			table.RawSetString(key, convert(state, item))
		}
	}
	return table
}
