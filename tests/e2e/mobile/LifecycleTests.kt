// Idleness, changes of network, concurrent calls, restores and removal.

import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import quorate.Activity
import quorate.QuorateException
import quorate.QuorateNode
import quorate.Value
import quorate.WriteState
import java.io.File
import java.nio.file.Files
import kotlin.random.Random

private const val MEASURED_MS = 10_000L

/** Tokio's spare threads exit after ten seconds without work, which wakes each of them once. */
private const val THREAD_EXIT_MS = 11_000L

suspend fun waitUntilStopped(phone: QuorateNode) =
    eventually("the node stops") { phone.status().activity == Activity.STOPPED && stays(phone) }

/** A node is also stopped for a moment between two sessions. */
private suspend fun stays(phone: QuorateNode) = (1..5).all {
    delay(100)
    phone.status().activity == Activity.STOPPED
}

/** Returns the context switches of each of the library's threads. */
private fun contextSwitches() = File("/proc/self/task").listFiles()!!.mapNotNull { task ->
    val status = runCatching { File(task, "status").readLines() }.getOrNull()
    val counts = status?.takeIf { "quorate" in it.first() }?.filter { "ctxt_switches" in it }
    counts?.let { task.name to it.sumOf { line -> line.substringAfter(':').trim().toLong() } }
}.toMap()

/** Returns the bytes, new connections and context switches in `MEASURED_MS`. */
private suspend fun Fixture.measure(state: String): List<Long> {
    val (bytes, accepted, before) = Triple(proxy.bytes.get(), proxy.accepted.get(), contextSwitches())
    check(before.isNotEmpty())
    delay(MEASURED_MS)
    val switches = contextSwitches().entries.sumOf { it.value - (before[it.key] ?: 0) }
    val result = listOf(proxy.bytes.get() - bytes, (proxy.accepted.get() - accepted).toLong(), switches)
    println("  $state, in $MEASURED_MS ms: ${result[0]} bytes, ${result[1]} connections, $switches context switches")
    return result
}

private suspend fun Fixture.checkSilent(state: String) {
    delay(THREAD_EXIT_MS)
    equal(listOf(0L, 0L, 0L), measure(state))
    equal(0, proxy.open.get())
    val files = File("/proc/self/fd").listFiles()!!.map { runCatching { Files.readSymbolicLink(it.toPath()) } }
    check(files.none { "$home/phone" in it.toString() }) { files }
}

suspend fun Fixture.idleness() = coroutineScope {
    cli("store", "create", "second")
    val phone = joined(config().copy(idleTimeoutMs = 1000u))
    val store = phone.mainStore()
    store.put("blob", Random.nextBytes(300_000))
    phone.syncFully()
    val passive = launch { store.watch(stayOnline = false).use { while (it.next() != null) continue } }
    waitUntilStopped(phone)
    phone.networkChanged()
    cli("put", "unseen", "1")
    checkSilent("idle, with a passive watch")
    passive.cancelAndJoin()

    val accepted = proxy.accepted.get()
    equal(null, timed("first read of a stopped node") { store.text("unseen") })
    timed("100 further reads") { repeat(100) { store.get("blob") } }
    equal(accepted, proxy.accepted.get())
    waitUntilStopped(phone)
    val bytes = proxy.bytes.get()
    timed("sync of a stopped node") { phone.syncFully() }
    println("  that sync: ${proxy.bytes.get() - bytes} bytes")

    val live = launch { store.changes("").collect {} }
    delay(3000)
    check(measure("online, with a live watch")[0] > 0)
    timed("suspend") { phone.suspend() }
    store.put("while", "suspended")
    equal("suspended", store.text("while"))
    fails<QuorateException.Suspended> { phone.sync() }
    checkSilent("suspended, with a live watch and an unsent write")
    phone.resume()
    eventually("the write is pushed") { tryRun("get", "while") != null }
    live.cancelAndJoin()
}

suspend fun Fixture.networkChange() = coroutineScope {
    val phone = joined(config().copy(idleTimeoutMs = 500u, networkTimeoutMs = 3000u, blobPrefetchBytes = 0u))
    val store = phone.mainStore()
    val watch = store.watch("n/")
    watch.expect("caught up")
    store.put("first", "write")
    proxy.blackHole()
    cli("put", "n/a", "1")
    timed("recovery with networkChanged", 5000) {
        phone.networkChanged()
        watch.expect("n/a=1")
    }
    proxy.blackHole()
    cli("put", "n/b", "2")
    timed("recovery without networkChanged") { watch.expect("n/b=2") }
    watch.cancel()

    val film = Random.nextBytes(2_000_000)
    cli("put", "film", "-", input = film)
    phone.syncFully()
    proxy.delayMs = 10
    val download = launch { check(film.contentEquals(store.getBytes("film"))) }
    delay(500)
    proxy.blackHole()
    phone.networkChanged()
    download.join()
    proxy.delayMs = 0

    // Without a network, writes do not wait, and the node gives up until it hears of a new network.
    proxy.isDown = true
    proxy.blackHole()
    phone.networkChanged()
    timed("write during a change to a dead network", 1900) { store.put("offline", "write") }
    val report = phone.sync(1000u)
    check(!report.complete && proxy.address in report.problem!!) { report }
    waitUntilStopped(phone)
    check(phone.status().syncNeeded)
    proxy.isDown = false
    phone.networkChanged()
    eventually("the write is pushed") { tryRun("get", "offline") != null }
}

suspend fun Fixture.threads() = coroutineScope {
    val phone = joined(config().copy(idleTimeoutMs = 20u))
    val stores = listOf(phone.mainStore(), phone.createStore("second"))
    val lifecycle = launch {
        while (true) {
            listOf(suspend { phone.suspend() }, { phone.resume() }, { phone.networkChanged() }).random()()
            delay(Random.nextLong(100))
        }
    }
    (0 until 8).map { writer ->
        launch {
            val store = stores[writer % 2]
            repeat(40) {
                store.increment("count")
                store.put("writer/$writer", "$it")
                equal("$it", store.text("writer/$writer"))
                delay(Random.nextLong(100))
            }
        }
    }.joinAll()
    lifecycle.cancelAndJoin()
    phone.resume()
    phone.syncFully()
    for (store in stores) {
        equal(Value.Counter(160), store.get("count")?.value)
        equal("160", cli("--store", store.name(), "get", "count"))
    }
}

suspend fun Fixture.restore() {
    val names = listOf("main", "second")
    cli("store", "create", "second")
    joined(config("other")).shutdown()
    joined().shutdown()
    copy("phone", "backup")
    open().run {
        names.forEach { store(it).put("newer", "than the backup") }
        syncFully()
        shutdown()
    }
    File(home, "phone").deleteRecursively()
    copy("backup", "phone")

    proxy.isDown = true
    val phone = open(config().copy(startSuspended = true))
    val stores = names.map { phone.store(it) }
    for (store in stores) {
        equal(WriteState.FENCED, store.status().writeState)
        fails<QuorateException.WriteFenced>("recover") { store.put("fork", "no") }
    }
    phone.resume()
    fails<QuorateException.Unavailable>(proxy.address) { phone.recover(500u) }
    stores.forEach { fails<QuorateException.WriteFenced> { it.put("fork", "no") } }
    proxy.isDown = false
    phone.recover()
    phone.suspend()
    for (store in stores) {
        equal("than the backup", store.text("newer"))
        store.put("after", "the restore")
    }
    phone.resume()
    phone.syncFully()
    names.onEach(::checkNoFork).forEach { equal("the restore", cli("--store", it, "get", "after")) }
}

suspend fun Fixture.restoreOfTheOnlyPhone() {
    joined().shutdown()
    copy("phone", "restored")
    val phone = open(config("restored").copy(startSuspended = true))
    equal(WriteState.FENCED, phone.mainStore().status().writeState)
    phone.resume()
    phone.syncFully()
    phone.suspend()
    phone.mainStore().put("without", "recover")
}

suspend fun Fixture.movedServer() = Proxy().use { moved ->
    joined().shutdown()
    proxy.isDown = true
    moved.forwardTo(serverPort)
    cli("store", "create", "second")
    equal(2, open(config().copy(peers = listOf(moved.address))).syncFully().stores.size)
}

suspend fun Fixture.removal() {
    val phone = joined()
    phone.suspend()
    cli("remove", phone.id())
    phone.resume()
    fails<QuorateException.Revoked> { phone.sync() }
}
