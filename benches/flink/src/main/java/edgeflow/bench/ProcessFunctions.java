package edgeflow.bench;

import static org.apache.flink.table.annotation.ArgumentTrait.REQUIRE_ON_TIME;
import static org.apache.flink.table.annotation.ArgumentTrait.SET_SEMANTIC_TABLE;

import java.time.Duration;
import org.apache.flink.table.annotation.ArgumentHint;
import org.apache.flink.table.annotation.DataTypeHint;
import org.apache.flink.table.annotation.StateHint;
import org.apache.flink.table.functions.ProcessTableFunction;
import org.apache.flink.types.Row;

/** The process table functions of tests/data/process/cases.rs, for Flink. */
public final class ProcessFunctions {
    /** Raises an alarm once a value has exceeded `high` and not fallen below `low` for the delay. */
    @DataTypeHint("ROW<raised BOOLEAN, peak DOUBLE>")
    public static class Alarm extends ProcessTableFunction<Row> {
        public static class State {
            public Double peak;
            public boolean isRaised;
        }

        public void eval(
                Context context,
                @StateHint State state,
                @ArgumentHint({SET_SEMANTIC_TABLE, REQUIRE_ON_TIME}) Row input,
                Double high,
                Double low,
                @DataTypeHint("INTERVAL SECOND(3)") Duration delay) {
            TimeContext<Long> clock = context.timeContext(Long.class);
            double value = input.<Double>getFieldAs("v");
            if (value < low) {
                if (state.isRaised) {
                    collect(Row.of(false, state.peak));
                }
                context.clearAll();
            } else if (state.peak != null) {
                state.peak = Math.max(state.peak, value);
            } else if (value > high) {
                state.peak = value;
                clock.registerOnTime("raise", clock.time() + delay.toMillis());
            }
        }

        public void onTimer(OnTimerContext context, State state) {
            state.isRaised = true;
            collect(Row.of(true, state.peak));
        }
    }

    /** Reports the number of rows before each silence. */
    @DataTypeHint("ROW<readings BIGINT>")
    public static class Silence extends ProcessTableFunction<Row> {
        public static class State {
            public long readings;
        }

        public void eval(
                Context context,
                @StateHint State state,
                @ArgumentHint({SET_SEMANTIC_TABLE, REQUIRE_ON_TIME}) Row input,
                @DataTypeHint("INTERVAL SECOND(3)") Duration quiet) {
            TimeContext<Long> clock = context.timeContext(Long.class);
            state.readings++;
            clock.registerOnTime("quiet", clock.time() + quiet.toMillis());
        }

        public void onTimer(OnTimerContext context, State state) {
            collect(Row.of(state.readings));
            context.clearAll();
        }
    }

    /** Cuts speeds into trips, which end when the vehicle has not moved for a while. */
    @DataTypeHint("ROW<duration_ms BIGINT, distance DOUBLE>")
    public static class Trip extends ProcessTableFunction<Row> {
        public static class State {
            public Long startMs;
            public long lastMs;
            public double distance;
        }

        public void eval(
                Context context,
                @StateHint State state,
                @ArgumentHint({SET_SEMANTIC_TABLE, REQUIRE_ON_TIME}) Row input,
                @DataTypeHint("INTERVAL SECOND(3)") Duration parked) {
            TimeContext<Long> clock = context.timeContext(Long.class);
            double speed = input.<Double>getFieldAs("v");
            if (speed < 30) {
                return;
            }

            if (state.startMs == null) {
                state.startMs = clock.time();
            } else {
                state.distance += speed * (clock.time() - state.lastMs);
            }
            state.lastMs = clock.time();
            clock.registerOnTime("parked", clock.time() + parked.toMillis());
        }

        public void onTimer(OnTimerContext context, State state) {
            collect(Row.of(state.lastMs - state.startMs, state.distance));
            context.clearAll();
        }
    }

    /** Reminds of a basket without a checkout, and later reports it as abandoned. */
    @DataTypeHint("ROW<event STRING, items STRING>")
    public static class Basket extends ProcessTableFunction<Row> {
        public static class State {
            public String items;
        }

        public void eval(
                Context context,
                @StateHint State state,
                @ArgumentHint({SET_SEMANTIC_TABLE, REQUIRE_ON_TIME}) Row input,
                @DataTypeHint("INTERVAL SECOND(3)") Duration patience) {
            TimeContext<Long> clock = context.timeContext(Long.class);
            String item = input.getFieldAs("item");
            if (item.equals("checkout")) {
                context.clearAll();
                return;
            }

            state.items = state.items == null ? item : state.items + "+" + item;
            clock.clearTimer("abandoned");
            clock.registerOnTime("reminder", clock.time() + patience.toMillis());
        }

        public void onTimer(OnTimerContext context, State state) {
            collect(Row.of(context.currentTimer(), state.items));
            if (context.currentTimer().equals("reminder")) {
                TimeContext<Long> clock = context.timeContext(Long.class);
                clock.registerOnTime("abandoned", clock.time() + 7_000);
            } else {
                context.clearAll();
            }
        }
    }
}
