// test_kubernetes_storage.py adds this file to Kubernetes' package testserver, in place of its RunEtcd.

package testserver

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

const startTimeout = time.Minute

// RunEtcd starts a new node of the binary in QUORATE, which runs until the test ends.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	if config == nil {
		config = NewTestConfig(t)
	}
	startNode(t, nodeFlags(config))
	endpoint := loopback(config.ListenClientUrls)
	client, err := kubernetes.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatalf("cannot create a client of %s: %v", endpoint, err)
	}
	t.Cleanup(func() { client.Close() })
	awaitReads(t, client)
	// Some tests count their requests through these wrappers.
	client.KV, client.Kubernetes = storagetesting.NewKVRecorder(client.KV), storagetesting.NewKubernetesRecorder(client.Kubernetes)
	return client
}

func loopback(urls []url.URL) string {
	return "http://127.0.0.1:" + urls[0].Port()
}

func nodeFlags(config *embed.Config) []string {
	clients := loopback(config.ListenClientUrls)
	peers := loopback(config.ListenPeerUrls)
	flags := []string{
		"--name=" + config.Name,
		"--data-dir=" + config.Dir,
		"--listen-client-urls=" + clients,
		"--advertise-client-urls=" + clients,
		"--listen-peer-urls=" + peers,
		"--initial-advertise-peer-urls=" + peers,
		"--initial-cluster=" + config.Name + "=" + peers,
		fmt.Sprint("--max-txn-ops=", config.MaxTxnOps),
		fmt.Sprint("--max-request-bytes=", config.MaxRequestBytes),
	}
	if quota := config.QuotaBackendBytes; quota != 0 {
		flags = append(flags, fmt.Sprint("--quota-backend-bytes=", quota))
	}
	if interval := config.ExperimentalWatchProgressNotifyInterval; interval != 0 {
		flags = append(flags, fmt.Sprint("--experimental-watch-progress-notify-interval=", interval))
	}
	return flags
}

func startNode(t testing.TB, flags []string) {
	log, err := os.Create(filepath.Join(t.TempDir(), "node.log"))
	if err != nil {
		t.Fatalf("cannot create the node's log: %v", err)
	}
	defer log.Close()
	node := exec.Command(os.Getenv("QUORATE"), append([]string{"etcd"}, flags...)...)
	node.Stdout, node.Stderr = log, log
	// A test that panics or times out skips its cleanup.
	node.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := node.Start(); err != nil {
		t.Fatalf("cannot start the node: %v", err)
	}
	t.Cleanup(func() {
		node.Process.Kill()
		node.Wait()
		if node.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Errorf("the node ended before the test: %v", node.ProcessState)
		}
		if t.Failed() {
			output, _ := os.ReadFile(log.Name())
			t.Logf("the node's log:\n%s", output)
		}
	})
}

// awaitReads writes nothing, because some tests expect the first revision.
func awaitReads(t testing.TB, client *kubernetes.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	for {
		// gRPC would wait a second after a refused connection.
		client.ActiveConnection().ResetConnectBackoff()
		attempt, stop := context.WithTimeout(ctx, 200*time.Millisecond)
		_, err := client.KV.Get(attempt, "probe")
		stop()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("the node does not serve: %v", err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
