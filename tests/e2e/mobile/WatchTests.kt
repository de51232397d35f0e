// Watches across suspends, restarts and idle periods.

import kotlinx.coroutines.async
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.withTimeout
import kotlinx.coroutines.withTimeoutOrNull
import quorate.Activity
import quorate.Store
import quorate.Value
import quorate.Watch
import quorate.WatchEvent

/** The guide's adapter. */
fun Store.changes(prefix: String) = flow {
    watch(prefix).use { watch ->
        while (true) emit(watch.next() ?: break)
    }
}

suspend fun Watch.expect(vararg expected: String): WatchEvent {
    val events = expected.map { withTimeout(PATIENCE_MS) { next()!! } }
    equal(expected.toList(), events.map(::describe))
    return events.last()
}

private fun describe(event: WatchEvent) = when (event) {
    is WatchEvent.Changed -> "${event.item.key}=${(event.item.value as Value.Bytes).data.decodeToString()}"
    is WatchEvent.Deleted -> "-${event.key}"
    is WatchEvent.CaughtUp -> "caught up"
    is WatchEvent.Reset -> "reset"
}

suspend fun Fixture.watch() = coroutineScope {
    cli("put", "w/a", "1")
    val phone = joined(config().copy(idleTimeoutMs = 300u))
    val watch = phone.mainStore().watch("w/")
    watch.expect("w/a=1", "caught up")
    equal(null, withTimeoutOrNull(1500) { watch.next() })
    equal(Activity.ONLINE, phone.status().activity)
    cli("put", "unwatched", "x")
    cli("put", "w/b", "2")
    watch.expect("w/b=2")

    phone.suspend()
    cli("delete", "w/a")
    cli("put", "w/c", "3")
    equal(null, withTimeoutOrNull(500) { watch.next() })
    phone.resume()
    val bookmark = (watch.expect("-w/a", "w/c=3") as WatchEvent.Changed).bookmark

    val pending = async { watch.next() }
    delay(100)
    watch.cancel()
    equal(null, pending.await())
    phone.mainStore().changes("w/").first { it is WatchEvent.CaughtUp }
    waitUntilStopped(phone)

    phone.mainStore().put("w/d", "4")
    phone.shutdown()
    val reopened = open()
    val resumed = reopened.mainStore().watch("w/", bookmark)
    resumed.expect("w/d=4", "caught up")
    reopened.mainStore().watch("w/b", bookmark).expect("reset", "w/b=2", "caught up")
    val last = async { resumed.next() }
    reopened.shutdown()
    equal(null, last.await())
}

suspend fun Fixture.passiveWatch() {
    val phone = joined(config().copy(idleTimeoutMs = 300u, autoSync = false))
    val store = phone.mainStore()
    val watch = store.watch(stayOnline = false)
    watch.expect("caught up")
    waitUntilStopped(phone)

    // Each change arrives in a session that ends before the watch is read.
    cli("put", "remote", "1")
    phone.syncFully()
    waitUntilStopped(phone)
    watch.expect("remote=1")
    store.put("local", "2")
    waitUntilStopped(phone)
    watch.expect("local=2")
    equal(null, tryRun("get", "local"))

    phone.suspend()
    store.delete("local")
    watch.expect("-local")
}
