// Kills a writing app with SIGKILL at random moments. No acknowledged write may be lost, and no chain may fork.

import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.launch
import quorate.Change
import quorate.Config
import quorate.QuorateNode
import quorate.Value
import quorate.WriteState
import quorate.uniffiEnsureInitialized
import java.io.File
import kotlin.concurrent.thread
import kotlin.random.Random

private val KILLS = System.getenv("QUORATE_KILLS")?.toInt() ?: 40
private const val KILLS_WHILE_CREATING = 6
private const val KILLED_EXIT_CODE = 137
private val STORES = listOf("main", "second")

private fun valueOf(key: String) = Random(key.hashCode()).nextBytes(if (key.endsWith("/7")) 300_000 else 40)

/** The app. It prints each write once that is acknowledged. */
suspend fun writeUntilKilled(directory: String, ticket: String, run: String): Unit = coroutineScope {
    uniffiEnsureInitialized()
    println("loaded")
    val phone = QuorateNode.open(Config(directory))
    val joined = File("$directory.joined")
    if (ticket.isEmpty()) delay(Long.MAX_VALUE)
    if (!joined.exists()) phone.join(ticket).also { joined.createNewFile() }
    launch {
        while (true) {
            delay(Random.nextLong(400))
            listOf(suspend { phone.suspend() }, { phone.resume() }, { phone.networkChanged() }).random()()
        }
    }
    for (name in STORES) {
        launch {
            val store = phone.store(name)
            for (n in generateSequence(0, Int::inc)) {
                val key = "key/$run/$n"
                store.write(listOf(Change.Put(key, valueOf(key)), Change.Increment("count", 1)))
                System.out.write("$name $key\n".toByteArray())
                System.out.flush()
                delay(Random.nextLong(10))
            }
        }
    }
}

/** Runs the app for `ms`, and returns the lines that it printed. */
private fun runAndKill(ms: Long, vararg args: String): List<String> {
    val java = listOf("${System.getProperty("java.home")}/bin/java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
    val paths = listOf("jna.library.path", "java.class.path").map { "-D$it=${System.getProperty(it)}" }
    val builder = ProcessBuilder(java + paths + listOf("MainKt", "--writer") + args)
    val app = builder.redirectError(ProcessBuilder.Redirect.INHERIT).start()
    val output = app.inputReader()
    equal("loaded", output.readLine())
    // Unlike the process, its handle does not close the pipe, which may still hold acknowledgements.
    thread {
        Thread.sleep(ms)
        app.toHandle().destroyForcibly()
    }
    return output.readLines().also { equal(KILLED_EXIT_CODE, app.waitFor()) }
}

suspend fun Fixture.kills() {
    repeat(KILLS_WHILE_CREATING) {
        runAndKill(Random.nextLong(150), "$home/new$it", "", "0")
        open(config("new$it")).mainStore().put("usable", "yes")
    }
    cli("store", "create", "second")
    val ticket = invite(open().also { it.shutdown() }.id())
    // The first runs are short, so that they end while the app is joining.
    val runs = (1..KILLS).map { runAndKill(Random.nextLong(minOf(it * 200L, 1500)), "$home/phone", ticket, "$it") }
    val acknowledged = runs.flatten().groupBy({ it.substringBefore(' ') }, { it.substringAfter(' ') })
    equal(STORES.toSet(), acknowledged.keys)

    val phone = open(config().copy(startSuspended = true))
    val counts = STORES.associateWith { name ->
        val store = phone.store(name)
        equal(WriteState.WRITABLE, store.status().writeState)
        acknowledged.getValue(name).forEach { check(valueOf(it).contentEquals(store.getBytes(it))) { "lost $it" } }
        (store.get("count")!!.value as Value.Counter).total
    }
    phone.resume()
    phone.syncFully()
    for (name in STORES) {
        checkNoFork(name)
        val keys = cli("--store", name, "--json", "list", "key/").lines().map { field(it, "key") }.toSet()
        check(keys.containsAll(acknowledged.getValue(name)))
        // Each write was atomic, whether or not it was acknowledged.
        equal(counts[name], keys.size.toLong())
    }
    val (writes, writing) = runs.sumOf { it.size } to runs.count { it.isNotEmpty() }
    println("  ${KILLS + KILLS_WHILE_CREATING} kills, $writing of them after a write; $writes acknowledged writes kept")
}
